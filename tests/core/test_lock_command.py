"""The command that creates a lease and a lock's key in one entry."""

from __future__ import annotations

from dengine._api.locks import Name
from dengine._core.base.interfaces import Status
from tests.core.clusters import SECOND, converge, wait_for

MS = 1000


def join(c, lease, name=b"job", node=0, ttl_ms=60_000, **options):
    request = c.lock(node, Name(name).key(lease), lease, ttl_ms, **options)
    wait_for(c, request)
    return request


def test_only_the_oldest_key_is_first(make):
    c = make()
    others = [join(c, 1, b"jo"), join(c, 2, b"job/a"), join(c, 3, b"job/lock"), join(c, 4, b"k")]
    holder, *waiters = join(c, 20), join(c, 10, node=1), join(c, 30, node=2)
    assert [each.number for each in (*others, holder, *waiters)] == [0, 0, 0, 0, 0, 1, 1]
    assert [each.revision for each in (holder, *waiters)] == [5, 6, 7]
    wait_for(c, *[c.revoke(0, lease) for lease in (10, 20, 30)])
    assert join(c, 40).number == 0
    converge(c)


def test_retry_makes_no_second_waiter(make):
    c = make()
    first, retry = join(c, 7), join(c, 7, node=1)
    assert (retry.status, retry.revision, retry.number) == (Status.OK, first.revision, 1)
    assert converge(c).revision == 1


def test_delayed_attempt_does_not_take_a_released_lock(make):
    c = make()
    join(c, 7, idempotency=b"key")
    wait_for(c, c.revoke(0, 7))
    join(c, 7, node=1, idempotency=b"key")
    assert converge(c).state == {}


def test_id_of_another_lease_is_refused(make):
    c = make()
    wait_for(c, c.grant(0, 1000, lease=7))
    assert join(c, 7).status == Status.CONFLICT
    assert converge(c).state == {}


def test_ttl_counts_from_the_entry(make):
    c = make()
    join(c, 1, b"other")
    c.run_for(90 * MS)
    began = c.now_us
    join(c, 7, ttl_ms=500)
    assert c.leases(0)[7][1] >= 500 + 90
    assert c.run_until(lambda: 7 not in c.leases(0), SECOND)
    assert c.now_us >= began + 500 * MS
    assert Name(b"job").key(7) not in c.items(0)
