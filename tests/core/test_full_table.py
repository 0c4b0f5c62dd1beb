"""The leader limits the table of idempotency results, and applying an entry does not."""

from __future__ import annotations

import pytest

from dengine._core.base.interfaces import Status
from dengine._core.node.status import IDEMPOTENCY_RESULT_BYTES
from tests.core.clusters import SECOND, converge, followers, wait_for
from tests.sim.keys import fill

MS = 1000
OK, KEYS_FULL, UNKNOWN = Status.OK, Status.KEYS_FULL, Status.UNKNOWN
ROOM, V4_ROOM = 5, 2**21
SMALL = {"idempotency_bytes": ROOM * IDEMPOTENCY_RESULT_BYTES}


def keyed(c, node, name, **options):
    return c.put(node, b"k", name, idempotency=name, **options)


def use_room(c, count=ROOM):
    for i in range(count):
        assert wait_for(c, keyed(c, c.leader(), b"old %d" % i)) == [OK]
    assert c.run_until(c.settled, SECOND)


def writes_in_log(c):
    return sum(isinstance(payload, bytes) for _, payload in c.commands())


def test_new_keys_are_refused_on_every_node_without_a_log_entry(make):
    c = make(**SMALL)
    use_room(c)
    before = writes_in_log(c)
    for node in range(3):
        put = keyed(c, node, b"new %d" % node)
        assert wait_for(c, put) == [KEYS_FULL]
        assert put.ended_us - put.began_us < 100 * MS
    assert writes_in_log(c) == before
    assert [state["idempotency_full"] for state in c.states()] == [True] * 3
    (warning,) = c.nodes[c.leader()].driver.core.warnings
    assert "limits.idempotency_bytes" in warning
    for node in range(3):
        assert wait_for(c, c.put(node, b"k", b"%d" % node), keyed(c, node, b"old 0")) == [OK, OK]
    converge(c)


def test_expired_results_make_room(make):
    c = make(idempotency_retention_ms=2000, **SMALL)
    use_room(c)
    c.run_for(1500 * MS)
    assert wait_for(c, keyed(c, 0, b"early")) == [KEYS_FULL]
    c.run_for(SECOND)
    assert wait_for(c, keyed(c, 0, b"later")) == [OK]
    assert not c.states()[0]["idempotency_full"]


@pytest.mark.parametrize("through", [0, 1], ids=["leader", "follower"])
def test_retry_is_not_refused_while_its_first_attempt_is_only_in_the_log(stage, through):
    c = stage(3, **SMALL)
    use_room(c, ROOM - 1)
    last = keyed(c, 0, b"last")
    c.run_for(300)
    first = keyed(c, 0, b"twice", repeated=True)
    assert c.run_until(lambda: last.status >= 0, SECOND)
    assert first.status < 0
    retry, other = keyed(c, through, b"twice", repeated=True), keyed(c, through, b"other")
    c.stall(1, 50 * MS)
    c.stall(2, 50 * MS)
    assert wait_for(c, first, retry, other) == [OK, OK, KEYS_FULL]
    assert first.revision == retry.revision
    converge(c)


def test_new_leader_answers_the_retry_of_an_entry_that_it_has_yet_to_apply(stage):
    c = stage(3, **SMALL)
    use_room(c)
    c.nodes[0].driver.requests.max_results += 1
    for node in (1, 2):
        c.cut(node, 0, both=False)
    keyed(c, 0, b"twice", repeated=True)
    c.run_for(20 * MS)
    c.kill(0)
    rafts = [c.nodes[node].driver.core.raft for node in (1, 2)]
    assert c.run_until(lambda: rafts[0].leader == rafts[1].leader > 1, 5 * SECOND)
    for node in (1, 2):
        c.stall(node, 50 * MS)
    retries = [keyed(c, node, b"twice", repeated=True) for node in (1, 2)]
    assert wait_for(c, *retries) == [OK, OK]


def test_retry_through_a_follower_that_lags_is_answered(stage):
    c = stage(3, **SMALL)
    use_room(c, ROOM - 1)
    c.cut(0, 1, both=False)
    first = keyed(c, 0, b"twice", repeated=True)
    wait_for(c, first)
    retry = keyed(c, 1, b"twice", repeated=True)
    c.run_for(20 * MS)
    c.heal()
    assert wait_for(c, retry) == [OK]
    assert retry.revision == first.revision


def test_refusal_of_a_resent_write_leaves_its_outcome_unknown(make):
    """The follower cannot know what the first leader did with it."""
    c = make(seed=2, **SMALL)  # the other follower must win the election
    use_room(c)
    old, node = c.leader(), followers(c)[0]
    c.pause(old, 60 * SECOND)
    assert wait_for(c, keyed(c, node, b"new")) == [UNKNOWN]
    assert c.leader() not in (-1, old)


def test_nodes_with_a_lower_limit_apply_what_the_leader_admits(make):
    c = make()
    for node in followers(c):
        c.nodes[node].driver.requests.max_results = 1
    assert wait_for(c, *[keyed(c, i % 3, b"%d" % i) for i in range(3)]) == [OK] * 3
    assert wait_for(c, *[keyed(c, i % 3, b"%d" % i) for i in range(3, 9)]) == [OK] * 6
    assert converge(c).revision == 9


@pytest.mark.long
@pytest.mark.parametrize(("version", "status"), [(4, KEYS_FULL), (5, OK)])
def test_only_version_5_goes_beyond_the_limit_of_older_releases(make, version, status):
    """The leader admits both writes at once, so the second is decided when it is applied."""
    c = make(1, version=version)
    fill(c.nodes[0].driver, V4_ROOM - 1)
    assert wait_for(c, keyed(c, 0, b"a"), keyed(c, 0, b"b")) == [OK, status]
    assert wait_for(c, keyed(c, 0, b"c")) == [status]
