"""How long a holder considers its lease valid, tested with a fake clock."""

# ruff: noqa: PT012 - only leaving the `with` block may raise
from __future__ import annotations

import asyncio
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from dengine._api.leases import state as lease_state
from dengine._api.leases import threads as leases
from dengine._api.leases.tasks import AsyncLease
from dengine.errors import LeaseLostError, NotProposedError
from tests.support.cluster import eventually
from tests.support.engines import run, until
from tests.support.leaks import new_threads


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
    monkeypatch.setattr(lease_state, "time", clock := Clock())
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


def renew(renewer: leases.Renewer) -> None:
    due = renewer.renewals.due()
    renewer._renew(due, *renewer.renewals.begin(due))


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
        sent = lease_state.now()
        clock.advance(2)
        lease._confirm(sent)
        clock.advance(5.9)
        lease.check()
        clock.advance(0.2)
        assert lease.lost
        lease._confirm(lease_state.now())  # too late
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
        renew(renewer)
        assert lease.remaining == pytest.approx(6)


def test_lease_is_renewed_after_a_first_attempt_to_enter_it_failed(clock: Clock) -> None:
    def refuse(*_: object) -> int:
        raise NotProposedError("no leader")

    lease = lease_of(clock)
    grant, lease._backend._grant = lease._backend._grant, refuse
    with pytest.raises(NotProposedError), lease:
        pass
    lease._backend._grant = grant
    with lease:
        renewals = lease_state.Renewals()
        renewals.add(lease.id, lease)
        clock.advance(4)
        assert renewals.due() == {7: lease}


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


def test_renewals_overlap_on_a_slow_cluster(clock: Clock) -> None:
    """Each takes 4.2 s, so two in a row would outlast the 8 s for which the lease is valid."""
    renewals, lease = lease_state.Renewals(), lease_state.BaseLease(10)
    lease._begin(1, lease_state.now())
    renewals.add(1, lease)
    in_flight: list[float] = []
    for _ in range(300):
        clock.advance(0.1)
        if in_flight and lease_state.now() >= in_flight[0] + 4.2:
            renewals.confirm({1: lease}, [], in_flight[0])
            renewals.end({1: lease}, in_flight.pop(0))
        if renewals.wait() == 0:
            sent, timeout = renewals.begin(renewals.due())
            in_flight.append(sent)
            assert timeout > 4.2
        assert not lease.lost
        assert len(in_flight) <= 2
    renewals.failed()
    renewals.end({1: lease}, in_flight[-1])
    assert renewals.wait() == pytest.approx(lease_state.RETRY_DELAY_S)


@pytest.mark.parametrize("can_start_threads", [True, False])
def test_stuck_renewal_does_not_hold_back_the_next(clock: Clock, can_start_threads: bool) -> None:
    """Without further threads, it renews one after another."""

    def send(*_: object) -> list[int]:
        sent.append(lease_state.now())
        if len(sent) == 1 and can_start_threads:
            assert released.wait(10)
        return []

    def refuse(*_: object) -> None:
        raise RuntimeError("can't start new thread")

    sent: list[float] = []
    released, threads, renewer = threading.Event(), new_threads(), leases.Renewer()
    lease = lease_of(clock)
    lease._backend._renew, lease._backend._renewer = send, renewer
    with lease:
        if not can_start_threads:
            eventually("the renewer runs", lambda: renewer._inbox, 10)
            renewer._start = refuse  # type: ignore[method-assign]
        for count in (1, 2):
            clock.advance(3.5)
            renewer.wake()
            eventually("a renewal is sent", lambda count=count: len(sent) == count, 10)
        eventually("the second is confirmed", lambda: lease.remaining == 8, 10)
        released.set()
    renewer.join()
    eventually("the threads exit", lambda: not threads(), 10)


def test_stuck_async_renewal_does_not_hold_back_the_next(clock: Clock) -> None:
    async def at_once(response: object) -> object:
        return response

    async def send(*_: object) -> list[int]:
        sent.append(lease_state.now())
        if len(sent) == 1:
            await asyncio.Event().wait()
        return []

    async def main() -> None:
        backend: Any = SimpleNamespace(
            _renewers={},
            _grant=lambda *_: at_once(7),
            _renew=send,
            _revoke=lambda *_: at_once(True),
        )
        tasks = asyncio.all_tasks()
        async with AsyncLease(backend, 10, None) as lease:
            for count in (1, 2):
                clock.advance(3.5)
                lease._current_renewer()._changed.set()
                await until("a renewal is sent", lambda count=count: len(sent) == count)
            assert lease.remaining == 8
        assert asyncio.all_tasks() == tasks

    sent: list[float] = []
    run(main())


def test_leases_are_renewed_together(clock: Clock) -> None:
    """A failed renewal is retried after a short delay."""
    renewals = lease_state.Renewals()
    held = {}
    for id in range(1, 4):
        held[id] = lease_state.BaseLease(10)
        held[id]._begin(id, lease_state.now())
        renewals.add(id, held[id])
        clock.advance(1)
    assert renewals.wait() == pytest.approx(10 / 3 - 3)
    clock.advance(0.4)
    assert renewals.wait() == 0
    assert [*renewals.due()] == [1, 2], "the third is not due yet"
    renewals.failed()
    assert renewals.wait() == pytest.approx(lease_state.RETRY_DELAY_S)
    clock.advance(1)
    sent, due_leases = lease_state.now(), renewals.due()
    clock.advance(1)
    renewals.confirm(due_leases, [2], sent)
    assert held[2].lost
    assert held[1].remaining == held[3].remaining == pytest.approx(7)
    clock.advance(9)
    assert renewals.due() == {}
    renewals.failed()
    assert renewals.wait() is None
