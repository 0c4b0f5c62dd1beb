"""Two threads that use one store or client, or dengine for the first time."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from queue import SimpleQueue

import msgspec
import pytest

import dengine
from dengine._system import log_queue
from dengine.cache import _keys
from tests.campaigns.threads.points import switch_points
from tests.support.cluster import Cluster, eventually
from tests.support.engines import run
from tests.support.leaks import new_threads
from tests.support.processes import WAIT_S, child, finish


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield f"http://127.0.0.1:{cluster.nodes[1].http}"


def test_keys_expire_after_the_ticker_has_exited_during_its_start(tmp_path):
    threads = new_threads()

    def end_the_ticker(frame, event, _):
        if event == "return" and frame.f_code is threading.Thread.start.__code__:
            sys.setprofile(None)
            db.delete("job")
            eventually("the ticker exits", lambda: not threads(), WAIT_S)

    with dengine.open(tmp_path, strategy="MemFirst") as db:
        sys.setprofile(end_the_ticker)
        db.put("job", "1", ttl=60)
        db.put("code", "4711", ttl=0.1)
        eventually("the key expires", lambda: db.get("code") is None, WAIT_S)


def test_transaction_whose_list_grows_meanwhile_does_not_hang(tmp_path):
    then = [{"put": {"key": "a", "value": "1"}}]

    class Limit:
        def __index__(self):  # another thread may run here
            then.append({"put": {"key": "b", "value": "1"}})
            return 1

    async def main():
        async with dengine.Engine.open(tmp_path / "data", strategy="MemFirst") as engine:
            with pytest.raises(RuntimeError, match="its list changed"):
                await engine.txn(then=then, otherwise=[{"keys": {"limit": Limit()}}])

    run(main())


# ----------------------------------------------------------------------------------------- clients
def test_write_keeps_its_deadline_while_another_thread_discards_it(peer):
    def record(handler):
        carried.append(handler.headers["Dengine-Deadline"])
        return False

    def discard():
        client._deadlines.current = type(client._deadlines.current)()

    peer.fail, carried = record, []
    for within in ("Deadlines.write", "Deadlines.obtain", "Deadlines.fetch", "Deadlines.is_due"):
        for point in switch_points(within):
            with dengine.Client(peer.url, WAIT_S) as client, point(discard):
                client.put("first", "fetches a deadline")
                client.put("second", "reuses it")
    assert carried
    assert None not in carried


def test_connection_that_is_released_while_its_client_closes_is_closed(url):
    for point in switch_points("Address.add_idle"):
        with dengine.Client(url, WAIT_S) as client:
            client.get("key")
            [connection] = client._endpoints[0].addresses[0].idle
            with point(client.close):
                client.get("key")
        assert connection.sock.fileno() == -1


def test_watch_is_closed_while_its_reader_ends(url):
    def read():
        watch._lock.release()
        assert list(watch) == []
        watch.close()

    with dengine.Client(url, WAIT_S) as client:
        for point in switch_points():
            watch = client.watch("key")
            watch._lock.acquire()  # as its reader does
            watch._state.closed = True
            with point(read):
                watch.close()
        watch._state.close()


def test_closing_a_watch_does_not_mark_its_node_as_failed(url):
    with dengine.Client(url, WAIT_S) as client, ThreadPoolExecutor(1) as other:
        watch, is_waiting = client.watch("key"), threading.Event()
        is_readable = watch._is_readable
        watch._is_readable = lambda *arguments: is_waiting.set() or is_readable(*arguments)
        events = other.submit(list, watch)
        assert is_waiting.wait(WAIT_S)
        watch.close()
        assert events.result() == []
        assert not client._endpoints[0].addresses[0].failed


def test_watch_that_is_closed_while_it_reconnects_ends_without_an_error(url):
    def close_and_fail(_):
        watch.close()
        raise dengine.errors.UnavailableError("no node responds")

    with dengine.Client(url, WAIT_S) as client:
        watch = client.watch("key")
        watch._request = close_and_fail
        watch._state.disconnect()
        assert list(watch) == []


def test_range_is_closed_just_before_its_reader_waits(url):
    with dengine.Client(url, WAIT_S) as client:
        client.update({f"row/{i}": bytes(100_000) for i in range(30)})
        rows = iter(client.items("row/"))
        rows.close()
        rows._wait()
        assert list(rows) == []


# -------------------------------------------------------------------------------------- first uses
def test_class_gets_a_decoder_while_it_becomes_part_of_a_key():
    @dataclass
    class Order:
        id: int

        def total(self): ...

    def build_or_drop_a_decoder():
        if "__msgspec_cache__" in vars(Order):
            del Order.__msgspec_cache__
        else:
            msgspec.convert({"id": 1}, Order)

    expected = _keys.body_of(Order)
    for point in switch_points():
        with point(build_or_drop_a_decoder):
            assert _keys.body_of(Order) == expected


FIRST_DECODERS = """
from dataclasses import dataclass
import msgspec
from dengine._values.decoders import decoder_of
from tests.campaigns.threads.points import switch_points

def decode():
    assert decoder_of(msgspec.json, Order)(b'{"lines": [{"item": "tea"}]}') == Order([Line("tea")])

for point in switch_points("get_class_annotations"):
    Line = dataclass(type("Line", (), {"__annotations__": {"item": str}}))
    Order = dataclass(type("Order", (), {"__annotations__": {"lines": list[Line]}}))
    with point(decode):
        decode()
assert point.number > 0
"""


def test_two_threads_build_the_first_decoder_of_a_class():
    """`make test-lowest` runs this with the oldest msgspec, where a crash is likeliest."""
    assert finish(child(FIRST_DECODERS)) == (0, "", "")


IMPORT_ORDER = """
import importlib._bootstrap as importing, sys
import dengine

def find_and_load(name, *arguments, real=importing._find_and_load, active=[]):
    assert name in sys.modules or name not in active, f"{name} is imported before its package"
    active.append(name)
    try:
        return real(name, *arguments)
    finally:
        active.pop()

importing._find_and_load = find_and_load
dengine.connect_async(sys.argv[1])
"""


@pytest.mark.parametrize("where", ["http://127.0.0.1:1", "unused"])
def test_first_use_takes_import_locks_in_order(where):
    """A module that waits for its package deadlocks with a thread that imports the package."""
    assert finish(child(IMPORT_ORDER, where)) == (0, "", "")


def test_log_is_delivered_after_two_threads_have_forked_at_once(monkeypatch):
    def fork():
        queue.before_fork()  # times out
        queue.after_fork()

    monkeypatch.setattr(log_queue, "FORK_S", 0.01)
    lines = SimpleQueue()
    queue = log_queue.LogQueue(lambda line, _: lines.put(line), "test-log")
    queue.before_fork()
    with ThreadPoolExecutor(1) as other:
        other.submit(fork).result()
    queue.after_fork()
    queue.put("line")
    assert lines.get(timeout=WAIT_S) == "line"
