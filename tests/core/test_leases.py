"""The lease table and its pinned views, compared with dicts."""

from typing import Any

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.sim.leases import FIRST_OWN, Table, measure

keys = st.sampled_from([b"a", b"a\0", b"b", b"\xff" * 9, *(b"key%d" % i for i in range(40))])
which = st.integers(0, 1000)


class Leases(RuleBasedStateMachine):
    """Arbitrary lease operations, checked against a dict of [TTL, deadline, keys, single]."""

    def __init__(self) -> None:
        super().__init__()
        self.table, self.twin = Table(), Table()
        self.model: dict[int, list[Any]] = {}
        self.now = self.created = 0
        self.pins: list[tuple[Any, dict[int, tuple[int, int, bytes]]]] = []

    def id_of(self, which: int) -> int:
        """Return a lease id, usually an existing one."""
        ids = sorted(self.model)
        return ids[which % len(ids)] if ids and which % 7 else which

    def as_pinned(self) -> dict[int, tuple[int, int, bytes]]:
        return {
            id: (ttl, deadline, next(iter(keys)) if single else b"")
            for id, (ttl, deadline, keys, single) in self.model.items()
        }

    @rule(ms=st.integers(0, 50))
    def advance_time(self, ms: int) -> None:
        self.now += ms

    @rule(ttl=st.integers(1, 100), key=st.just(b"") | keys, id=st.just(0) | st.integers(1, 99))
    def make(self, ttl: int, key: bytes, id: int) -> None:
        if id in self.model:
            return
        expected = id or FIRST_OWN + self.created
        self.created += id == 0
        for table in (self.table, self.twin):
            assert table.make(ttl, self.now, key, id) == expected
        self.model[expected] = [ttl, self.now + ttl, {key} - {b""}, key != b""]

    @rule(which=which)
    def renew(self, which: int) -> None:
        id = self.id_of(which)
        for table in (self.table, self.twin):
            assert table.renew(id, self.now) == (id in self.model)
        if id in self.model:
            self.model[id][1] = self.now + self.model[id][0]

    @rule(which=which, key=keys)
    def attach(self, which: int, key: bytes) -> None:
        id = self.id_of(which)
        takes = id in self.model and not self.model[id][3]
        assert self.table.takes(id) == takes
        if takes and key not in self.model[id][2]:
            for table in (self.table, self.twin):
                table.attach(id, key)
            self.model[id][2].add(key)

    @rule(which=which)
    def detach(self, which: int) -> None:
        id = self.id_of(which)
        if id in self.model and self.model[id][2]:
            key = sorted(self.model[id][2])[which % len(self.model[id][2])]
            for table in (self.table, self.twin):
                table.detach(id, key)
            self.model[id][2].remove(key)
            if self.model[id][3]:
                del self.model[id]

    @rule()
    def expire_due_leases(self) -> None:
        while id := self.table.due(self.now):
            assert self.twin.due(self.now) == id
            first = min((deadline, id) for id, (_, deadline, _, _) in self.model.items())
            assert (self.model[id][1], id) == first
            del self.model[id]
            self.table.end(id)
            self.twin.end(id)
        assert all(deadline > self.now for _, deadline, _, _ in self.model.values())

    @rule(drop=st.booleans())
    def pin(self, drop: bool) -> None:
        if drop and self.pins:
            pin, expected = self.pins.pop(0)
            assert pin.contents() == expected
        else:
            self.pins.append((self.table.pin(), self.as_pinned()))

    @invariant()
    def matches_model(self) -> None:
        assert self.table.check() == {
            id: (ttl, deadline, len(keys)) for id, (ttl, deadline, keys, _) in self.model.items()
        }
        for id, (_, _, keys, _) in self.model.items():
            assert self.table.keys(id) == sorted(keys)
            if keys:
                assert self.table.keys(id, min(keys), 2) == sorted(keys)[1:3]
        assert self.table.digest() == self.twin.digest()


TestLeases = Leases.TestCase
TestLeases.settings = settings(max_examples=60, stateful_step_count=50, deadline=None)


def test_keys_per_lease_are_limited() -> None:
    table = Table()
    lease = table.make(10, 0)
    assert table.takes(lease, 10_000)
    for i in range(10_000):
        assert table.takes(lease)
        table.attach(lease, b"%d" % i)
    assert not table.takes(lease)
    table.detach(lease, b"7")
    assert table.takes(lease)
    assert not table.takes(lease, 2)
    table.end(lease)
    assert table.check() == {}


def test_memory_per_lease_is_small() -> None:
    """The cost per lease is independent of their number, so 10,000 stand in for a million."""
    cost = measure(10_000)
    assert cost["bytes"] < 140, cost
