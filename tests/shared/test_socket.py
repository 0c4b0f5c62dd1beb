"""What other processes send to DIR/socket, or fail to read from it, does the node no harm."""

import os
import random
import resource
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import dengine
from dengine._core.calls import writes
from dengine._shared.handshake import GREETING, MAGIC, PROTOCOL, greet
from dengine.errors import CompactedError, StorageError
from tests.shared.processes import WAIT_S, memory_mib, node_pid
from tests.shared.wire import CALL, READ, REQUEST, WRITE, Wire, add, call, frame, read_in_txn

MIB = 1 << 20
CALLS = [
    "state",
    "item",
    "pin",
    "unpin",
    "pinned_entry",
    "count",
    "page",
    "renew",
    "lease_keys",
    "lock_position",
    "machine",
    "watch",
    "leadership",
    "role",
    "status",
    "overview",
    "transfer",
    "unknown",
]
ARGUMENTS = [
    None,
    0,
    1,
    1,
    -1,
    2**64 - 1,
    1.5,
    True,
    b"",
    b"k",
    bytes(5000),
    "k",
    [],
    [1],
    {},
    [b"", b"", b"", None, False],
    [b"k", None, 1, -1, 2],
]


def damaged(data, rng):
    data = bytearray(data)
    for _ in range(rng.randrange(4)):
        at = rng.randrange(len(data) or 1)
        data[at : at + rng.choice([0, 1, 1, 1, 8])] = rng.randbytes(rng.choice([0, 1, 1, 1, 8]))
    return bytes(data)


def rubbish(rng):
    """Return a frame with a damaged command, or a call with random arguments."""
    command = rng.choice(
        [
            writes.add("n"),
            writes.put("k", "v", ttl=5),
            writes.delete("k"),
            writes.txn(then=[{"items": {"prefix": "k"}}]),
        ]
    ).command
    return rng.choice(
        [
            frame(CALL, damaged(call("pin", 1)[REQUEST.size :], rng)),
            frame(
                WRITE, damaged(command, rng), rng.randrange(3), rng.randrange(3), rng.randrange(3)
            ),
            frame(WRITE, command[:1] + rng.randbytes(24) + command[25:], 1, rng.getrandbits(64)),
            frame(WRITE, bytes([rng.randrange(20)]) + command[1:], rng.getrandbits(64), 1),
            call(rng.choice(CALLS), *rng.choices(ARGUMENTS, k=rng.randrange(7))),
        ]
    )


def fuzz(path, seed):
    rng = random.Random(seed)
    with socket.socket(socket.AF_UNIX) as plain, suppress(ConnectionError):
        plain.connect(str(path / "socket"))
        plain.sendall(
            damaged(
                rng.choice(
                    [
                        GREETING.pack(MAGIC, PROTOCOL, bytes(16)),
                        b"GET /kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n",
                    ]
                ),
                rng,
            )
        )
    with Wire(path) as wire, suppress(ConnectionError, struct.error):  # the node may hang up
        wire.ask(call("pin", 1))
        for _ in range(5):
            wire.ask(rubbish(rng))
        wire.socket.sendall(damaged(rng.choice([frame(READ, b"k"), add("n", 1, 1)]), rng))
        wire.socket.shutdown(socket.SHUT_WR)
        wire.file.read()


@pytest.mark.long
def test_node_survives_rubbish(path):
    with dengine.open(path, shared=True, strategy="MemFirst") as store:
        store["kept"] = "v"
        pid = node_pid(path)
        for seed in range(500):
            fuzz(path, seed)
        assert store.add("afterwards") == 1
        assert node_pid(path) == pid
        content = {key: store.get(key) for key in (b"kept", b"n", b"afterwards")}
    assert "Traceback" not in (path / "node.log").read_text()
    with dengine.open(path) as store:
        assert {key: store.get(key) for key in content} == content


def test_another_program_listens_on_the_socket(path):
    path.mkdir()
    with socket.socket(socket.AF_UNIX) as listener, ThreadPoolExecutor() as pool:
        listener.bind(str(path / "socket"))
        listener.listen()
        listener.settimeout(WAIT_S)
        opening = pool.submit(dengine.open, path, shared=True)
        with listener.accept()[0] as connection:
            connection.sendall(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
            with pytest.raises(StorageError, match="another program"):
                opening.result()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["get", "item", "txn"])
def test_process_that_stops_reading_holds_up_nobody(path, kind):
    count, value = 1000, bytes(MIB // 4)
    requests = [
        {"get": frame(READ, b"k"), "item": call("item", b"k"), "txn": read_in_txn("k", session, 1)}[
            kind
        ]
        for session in range(1, count + 1)
    ]
    with dengine.open(path, shared=True, strategy="MemFirst") as store, Wire(path) as wire:
        store["k"] = value
        before = memory_mib(node_pid(path))
        wire.socket.sendall(b"".join(requests))
        assert [store.add("n") for _ in range(50)] == [*range(1, 51)]
        assert memory_mib(node_pid(path)) - before < 125  # half of the responses
        assert all(value in wire.receive().body for _ in requests)


@pytest.mark.long
def test_watch_that_is_not_read_holds_up_nobody(path):
    with dengine.open(path, shared=True, strategy="MemFirst") as store, store.watch("k") as watch:
        for _ in range(200):
            store["k"] = bytes(MIB // 2)
        assert memory_mib(node_pid(path), "RssAnon") < 100
        revisions = []
        with pytest.raises(CompactedError):
            revisions.extend(event.revision for event in watch)
        assert revisions == [*range(1, len(revisions) + 1)]


@pytest.mark.long
def test_connections_leave_descriptors_for_the_log_and_snapshots(path):
    with dengine.open(path, shared=True, strategy="MemFirst") as store, ExitStack() as stack:
        resource.prlimit(node_pid(path), resource.RLIMIT_NOFILE, (64, 64))
        while welcome := greet(str(path), bytes(16), lambda: None):
            welcome.close_files()
            stack.callback(os.close, welcome.fd)
        for _ in range(6):  # needs new log segments
            store["k"] = bytes(8 * MIB)
        assert os.path.exists(store.snapshot())
        stack.close()
        with store.watch("k"):
            pass
    assert (path / "node.log").read_text().count("the open file limit is 64") == 1
