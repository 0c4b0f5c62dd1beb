"""The seeds of test_simulated.py with an AsyncClient, whose gets come in groups."""

import asyncio
import selectors
from collections import Counter
from contextlib import closing, contextmanager

import pytest

from dengine import AsyncClient
from tests.client import test_simulated
from tests.client.simulation import FAULTS, PORT, World

TASKS = 20


class Selector(selectors.SelectSelector):
    def __init__(self, world):
        super().__init__()
        self.world = world

    def select(self, timeout):
        sockets = self.world.sockets
        keys = [key for key in self.get_map().values() if key.fd in sockets]
        writers = [key.fd for key in keys if key.events & selectors.EVENT_WRITE]
        self.world.wait([key.fd for key in keys], writers, timeout)
        return [
            (key, key.events)
            for key in keys
            if sockets[key.fd].incoming or (key.fd in writers and sockets[key.fd].is_writable())
        ]


class Caller:
    """Runs one call at a time. Gets of other keys accompany each get."""

    def __init__(self, client, loop):
        self.client = client
        self.run = loop.run_until_complete

    def put(self, key, value, **options):
        return self.run(self.client.put(key, value, **options))

    def get(self, key, **options):
        async def read_all():
            gets = (self.client.get(each, **options) for each in keys)
            return await asyncio.gather(*gets, return_exceptions=True)

        keys = [b"%d" % (int(key) + i) for i in range(TASKS)]
        results = self.run(read_all())
        for each, result in zip(keys, results, strict=True):
            if isinstance(result, Exception):
                raise result
            assert result == each
        return results[0]


@pytest.fixture
def groups(monkeypatch):
    """Make `client_in` return a Caller. Count the groups that nodes serve."""

    @contextmanager
    def client_in(world, hosts):
        for module in ("_tasks", "_groups"):
            monkeypatch.setattr(f"dengine.client.{module}.monotonic", world.now)
        client = world.client_of(AsyncClient, [f"{host}:{PORT}" for host in hosts])
        with closing(asyncio.SelectorEventLoop(Selector(world))) as loop:
            loop.time = world.now
            yield Caller(client, loop)
            loop.run_until_complete(client.close())
        assert not world.sockets, "a socket was left open"
        counts["served"] += world.own.transactions

    counts = Counter()
    monkeypatch.setattr(test_simulated, "client_in", client_in)
    monkeypatch.setattr(selectors, "DefaultSelector", selectors.SelectSelector)  # no descriptor
    monkeypatch.setattr("dengine.client._groups.PAUSE_CALLS", 0)
    monkeypatch.setattr("dengine.client._tracing.is_active", lambda: False)
    return counts


@pytest.mark.parametrize("seeds", [5, pytest.param(60, marks=pytest.mark.long)])
def test_calls_end_in_time_and_as_reported(groups, seeds):
    assert test_simulated.simulate_all(range(seeds))["applied"] > 10 * seeds
    assert groups["served"] > 5 * seeds


@pytest.mark.parametrize("fault", FAULTS)
def test_one_sick_node_fails_no_get(groups, fault):
    for node in range(3):
        with test_simulated.client_in(world := World(node), test_simulated.THREE) as client:
            for number in range(6):
                world.set_fault(world.nodes[node], fault if number > 2 else None)
                assert client.get("7") == b"7"
    assert groups["served"] > 6
