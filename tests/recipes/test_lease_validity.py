"""How long a holder considers its lease valid, tested with a fake clock."""

# ruff: noqa: PT012 - only leaving the `with` block may raise
from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from dengine._recipes import leases
from dengine._recipes.async_leases import AsyncLease
from dengine.errors import LeaseLostError
from tests.support.engines import run, until


class Clock:
    """A stand-in for the `time` module. `awake` excludes the time spent in suspend."""

    CLOCK_BOOTTIME, CLOCK_MONOTONIC = 7, 1

    def __init__(self) -> None:
        self.now = self.awake = 1000.0

    def advance(self, seconds: float, *, asleep: bool = False) -> None:
        self.now += seconds
        self.awake += 0 if asleep else seconds

    def clock_gettime(self, which: int) -> float:
        return self.now if which == self.CLOCK_BOOTTIME else self.awake


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    monkeypatch.setattr(leases, "time", clock := Clock())
    return clock


def lease_of(clock: Clock, latency_s: float = 0.0) -> Any:
    """Return a lease with a TTL of 10 s whose grant takes `latency_s`."""

    def grant(ttl: float, timeout: float | None) -> int:
        clock.advance(latency_s)
        return 7

    renewer = SimpleNamespace(hold=lambda *_: None, drop=lambda *_: None)
    return leases.Lease(
        SimpleNamespace(_grant=grant, _renewer=renewer, _revoke=lambda *_: True), 10, None
    )


def test_lease_is_valid_for_a_fraction_of_its_ttl(clock: Clock) -> None:
    lease = lease_of(clock, latency_s=3)
    with pytest.raises(LeaseLostError), lease:
        clock.advance(4.9)  # 7.9 s after the request was sent
        assert (lease.id, lease.lost) == (7, False)
        clock.advance(0.2)
        with pytest.raises(LeaseLostError):  # every use checks the deadline
            print(lease.id)

    lease = lease_of(clock)
    with pytest.raises(LeaseLostError), lease:
        clock.advance(3)
        sent = leases.now()
        clock.advance(2)
        lease._confirm(sent)
        clock.advance(5.9)
        lease.check()
        clock.advance(0.2)
        assert lease.lost
        lease._confirm(leases.now())  # too late
        assert lease.lost

    lease = lease_of(clock)
    with pytest.raises(LeaseLostError), lease:
        clock.advance(9, asleep=True)  # leaving the block checks it too


def test_renewal_counts_from_its_request(clock: Clock) -> None:
    with lease_of(clock) as lease:
        lease._backend._renew = lambda *_: clock.advance(2) or []
        renewer = leases.Renewer()
        renewer.renewals.add(lease.id, lease)
        clock.advance(4)
        renewer._renew()
        assert lease.remaining == pytest.approx(6)


def test_async_lease_counts_from_its_requests(clock: Clock) -> None:
    async def after_two_seconds(response: object) -> object:
        clock.advance(2)
        return response

    async def main() -> None:
        backend: Any = SimpleNamespace(
            _renewers={},
            _grant=lambda *_: after_two_seconds(7),
            _renew=lambda *_: after_two_seconds([]),
            _revoke=lambda *_: after_two_seconds(True),
        )
        async with AsyncLease(backend, 10, None) as lease:
            assert lease.remaining == pytest.approx(6)
            clock.advance(2)
            await until("the lease is renewed", lambda: lease.remaining > 4)
            assert lease.remaining == pytest.approx(6)

    run(main())


@pytest.mark.parametrize("entry", [None, SimpleNamespace(mod_revision=6)])
def test_lock_is_lost_with_its_key(clock: Clock, entry: Any) -> None:
    """Below cluster version 3, any write can delete or overwrite that key."""
    lease = lease_of(clock).__enter__()
    lease._lock = b"key", 5
    lease._backend._renew = lambda *_: []
    renewer = leases.Renewer()
    renewer.renewals.add(lease.id, lease)
    for found, why in (
        (SimpleNamespace(mod_revision=5), ""),
        (entry, "its key was deleted or overwritten"),
    ):
        lease._backend._lock_entry = lambda *_, found=found: found
        clock.advance(4)
        renewer._renew()
        assert lease.why == why


def test_leases_are_renewed_together(clock: Clock) -> None:
    """A failed renewal is retried after a short delay."""
    renewals = leases.Renewals()
    held = {}
    for id in range(1, 4):
        held[id] = leases.BaseLease(10)
        held[id]._begin(id, leases.now())
        renewals.add(id, held[id])
        clock.advance(1)
    assert renewals.wait() == pytest.approx(10 / 3 - 3)
    clock.advance(0.4)
    assert renewals.wait() == 0
    assert [*renewals.due()] == [1, 2], "the third is not due yet"
    renewals.failed()
    assert renewals.wait() == pytest.approx(leases.RETRY_DELAY_S)
    clock.advance(1)
    sent, due_leases = leases.now(), renewals.due()
    clock.advance(1)
    renewals.confirm(due_leases, [2], sent)
    assert held[2].lost
    assert held[1].remaining == held[3].remaining == pytest.approx(7)
    clock.advance(9)
    assert renewals.due() == {}
    renewals.failed()
    assert renewals.wait() is None
