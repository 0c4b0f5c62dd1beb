"""Runs where only the pure wheel is installed: fixtures for the contract suite, and more tests.

test_wheel.py starts the nodes, and passes the arguments of a client in $DENGINE_LOGINS.
"""

import asyncio
import importlib
import json
import os
import pickle
import pkgutil
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from importlib.util import find_spec

import pytest

import dengine
from dengine import errors
from dengine.client import _poller
from tests.contract.blocking import Blocking, loop_in_thread
from tests.support.cluster import eventually

LOGINS = json.loads(os.environ["DENGINE_LOGINS"])
KINDS = ("Client", "AsyncClient")
MISSING = "is not available, because this installation of dengine has only the clients"


def client_of(stack, kind, **login):
    if kind == "Client":
        return stack.enter_context(dengine.Client(**login))
    loop = stack.enter_context(loop_in_thread())
    return stack.enter_context(Blocking(dengine.AsyncClient(**login), loop))


def pytest_configure(config):
    for marker in ("long", "needs", "timing"):  # pyproject.toml is not here
        config.addinivalue_line("markers", marker)


@pytest.fixture(params=[f"{kind}-{transport}" for transport in LOGINS for kind in KINDS])
def db(request):
    kind, _, transport = request.param.partition("-")
    with ExitStack() as stack:
        client = client_of(stack, kind, **LOGINS[transport], timeout=20)
        client.delete_range(start=b"\0")
        yield client


def test_environment_has_only_the_pure_wheel():
    assert "site-packages" in dengine.__file__
    for name in ("dengine._core", "uvloop", "lz4", "cryptography", "prometheus_client", "tomli"):
        assert find_spec(name) is None


def test_every_module_can_be_imported():
    """The npy codec needs numpy. The backends need their frameworks; backends.py has those."""
    names = [each.name for each in pkgutil.walk_packages(dengine.__path__, "dengine.")]
    assert {"dengine.cli.status", "dengine.contrib.huey"} <= {*names}
    skipped = ("dengine.contrib.", "dengine._values.npy")
    if not hasattr(socket, "AF_UNIX"):  # clients need it only for Unix sockets
        skipped += ("dengine._system.backend",)
    for name in names:
        if not name.startswith(skipped):
            importlib.import_module(name)
    for name in dengine.__all__:
        getattr(dengine, name)


@pytest.mark.parametrize(
    "call",
    [
        lambda: dengine.open("data"),
        lambda: dengine.Store(),
        lambda: dengine.Engine.open("data"),
        lambda: dengine.connect("data"),
        lambda: dengine.connect_async(os.path.abspath("data")),
    ],
)
def test_embedded_store_says_what_is_missing(call):
    with pytest.raises(errors.ConfigError, match=f"{MISSING}.*; .*connect to them with a URL"):
        call()
    assert not os.path.exists("data")


def test_pickles_of_an_embedded_store_load():
    entry, event = pickle.loads(bytes.fromhex(os.environ["DENGINE_PICKLE"]))
    assert (type(entry), type(event), type(event.changes[0])) == (
        dengine.Entry,
        dengine.Event,
        dengine.Change,
    )
    assert entry.value == event.changes[0].value == b"v"


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("kind", KINDS)
def test_refused_connection_is_reported_as_such(kind, scheme):
    with ExitStack() as stack:
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        client = client_of(stack, kind, endpoints=f"{scheme}://127.0.0.1:{closed.getsockname()[1]}")
        for timeout in (0.1, 1, 10):  # it takes longer on Windows, or on a busy machine
            with pytest.raises(errors.NotProposedError) as raised:
                client.put("k", "v", timeout=timeout)
            if "refused" in str(raised.value):
                break
        raised.match("refused")


@pytest.mark.parametrize("kind", KINDS)
def test_client_fails_over_from_a_silent_node_to_a_host_name(kind):
    with ExitStack() as stack:
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        endpoints = [
            f"http://127.0.0.1:{silent.getsockname()[1]}",
            LOGINS["plain"]["endpoints"].replace("127.0.0.1", "localhost"),
        ]
        client = client_of(stack, kind, endpoints=endpoints, timeout=20)
        client.put("large", value := os.urandom(1 << 20))
        assert client.get("large") == value


def test_more_watches_than_one_select_takes(monkeypatch):
    """Half of them are cancelled while they wait, which closes sockets that are being polled."""
    monkeypatch.setattr(_poller, "IDLE_S", 0.05)

    async def main():
        async with dengine.AsyncClient(**LOGINS["plain"], timeout=60) as client:
            watches = [await client.watch("many").__aenter__() for _ in range(520)]
            tasks = [asyncio.ensure_future(anext(watch)) for watch in watches]
            await asyncio.gather(*(client.get("many") for _ in range(10)))
            for task, watch in zip(tasks[::2], watches[::2], strict=True):
                task.cancel()
                await asyncio.wait([task])
                await watch.aclose()
            revision = await client.put("many", "v")
            events = await asyncio.wait_for(asyncio.gather(*tasks[1::2]), 60)
            assert {event.revision for event in events} == {revision}
            for watch in watches:
                await watch.aclose()

    asyncio.run(main())
    eventually(
        "the polling threads end",
        lambda: all(thread.name != "dengine-poller" for thread in threading.enumerate()),
        20,
    )


def cli(*arguments, status=0):
    """Run a command with the encoding that a pipe has on Windows."""
    done = subprocess.run(
        [sys.executable, "-m", "dengine", *arguments],
        capture_output=True,
        stdin=subprocess.DEVNULL,
        timeout=60,
        env={
            **os.environ,
            "DENGINE_ENDPOINT": LOGINS["plain"]["endpoints"],
            "PYTHONIOENCODING": "cp1252:surrogateescape",
        },
    )
    assert done.returncode == status, done.stderr
    return (done.stderr if status else done.stdout).decode(errors="replace")


def test_cli_has_the_client_commands():
    revision = int(cli("put", "cli/ü", "*"))
    assert cli("get", "cli/ü") == "*"
    assert cli("list", "cli/") == "cli/ü\t*\n"
    assert cli("export", "cli/") == '{"key":"cli/\\u00fc","value":"*"}\n'
    assert cli("watch", "cli/", "--since", str(revision - 1), "--limit", "1").endswith("ü\t*\n")
    assert "no such key" in cli("delete", "cli/none", status=1)
    assert "leader" in cli("status")
    assert "has a snapshot" in cli("snapshot")
    assert len(json.loads(cli("member", "list", "--json"))) == 3
    assert cli("token", "new", "pure", "--read", "--prefix", "λ").startswith("pure.")
    assert "\\u03bb" in cli("token", "list")
    cli("token", "revoke", "pure")


def test_cli_says_what_is_missing():
    rows = [line.split(None, 1) for line in cli("--help").partition("Commands:")[2].splitlines()]
    assert [row[0] for row in rows if row and not row[1].startswith("Not available")] == [
        "delete",
        "export",
        "get",
        "import",
        "lease",
        "list",
        "lock",
        "member",
        "put",
        "snapshot",
        "status",
        "token",
        "transfer",
        "version",
        "watch",
    ]
    assert f"`dengine serve` {MISSING}" in cli("serve", "--config-path", "n1.toml", status=2)
    assert f"--dir {MISSING}" in cli("get", "k", "--dir", ".", status=2)
