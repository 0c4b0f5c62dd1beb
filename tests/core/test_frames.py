"""Invalid peer frames are rejected with a reason, change no state and do not stop the node."""

from __future__ import annotations

import random
import struct
from contextlib import suppress

import pytest

from tests.sim.cluster import Cluster
from tests.sim.disk_tracker import Violation
from tests.sim.views import build_frame, encode_put, encode_record

(HELLO, VOTE, VOTED, APPEND, HEARD, DURABLE, FORWARD, REFUSED, READ, GRANTED, PING, BYE) = range(
    1, 13
)
TIMEOUT_NOW, NAMED = 16, 17
FLAG_REJECTED = 8
COMMAND, NOOP = 2, 1
REGISTER = 16
HUGE = 2**64 - 1


@pytest.fixture
def cluster():
    c = Cluster(5, nodes=3)
    c.start()
    assert c.run_until(c.settled, 5_000_000)
    for i in range(3):
        c.put(i, b"k%d" % i, b"v%d" % i)
    assert c.run_until(c.settled, 5_000_000)
    c.strict = False
    yield c
    c.close()


def visible(c):
    """Return the state that a rejected frame must not change."""
    return [{k: v for k, v in s.items() if k not in ("counters", "lease_ms")} for s in c.states()]


def pair(c, role):
    """Return a node with the given role, and one of its peers."""
    leader = c.leader()
    node = leader if role == "leader" else (leader + 1) % 3
    return node, leader if role == "follower" else (leader + 1) % 3


def refused(c, node, peer, kind, body, *, flags=0, term=None):
    """Assert that the frame is rejected, nothing changes and writes still work. Return the
    reason."""
    before = visible(c)
    term = c.states()[node]["term"] if term is None else term
    reason = c.receive(node, peer, build_frame(kind, flags, term, body))
    assert isinstance(reason, str), reason
    assert reason
    assert visible(c) == before
    again = c.put(node, b"after", b"after")
    assert c.run_until(lambda: again.status >= 0, 5_000_000)
    assert again.status == 0
    return reason


def append(prev, prev_term, crc, commit, round_, count, records=b""):
    return (
        struct.pack("<QQIQQQI", prev, prev_term, crc, commit, round_, prev + count, count) + records
    )


BODIES = {
    VOTE: struct.pack("<QQ", 1, 1),
    VOTED: b"",
    HEARD: struct.pack("<QQQ", 1, 1, 1),
    DURABLE: struct.pack("<Q", 1),
    READ: struct.pack("<Q", 1),
    GRANTED: struct.pack("<QQ", 1, 1),
    NAMED: struct.pack("<Q", 1),
    REFUSED: struct.pack("<IQ", 1, 1),
    APPEND: append(0, 0, 0, 0, 1, 0),
    FORWARD: struct.pack("<II", 1, 60) + encode_put(b"k" * 10, b"v" * 4).ljust(60, b"\0"),
}


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("kind", sorted(BODIES))
def test_body_one_byte_too_long_or_short(cluster, role, kind):
    node, peer = pair(cluster, role)
    refused(cluster, node, peer, kind, BODIES[kind] + b"\0")
    if BODIES[kind]:
        refused(cluster, node, peer, kind, BODIES[kind][:-1])
        refused(cluster, node, peer, kind, b"")


@pytest.mark.parametrize("kind", [VOTE, VOTED, HEARD, DURABLE, APPEND])
@pytest.mark.parametrize("term", [0, 2**48 + 1, HUGE])
def test_impossible_terms(cluster, kind, term):
    node, peer = pair(cluster, "follower")
    refused(cluster, node, peer, kind, BODIES[kind], term=term)


def test_second_handshake(cluster):
    assert "handshake" in refused(cluster, *pair(cluster, "leader"), HELLO, b"")


def test_bye_frame_carries_a_reason(cluster):
    assert "enough" in refused(cluster, *pair(cluster, "leader"), BYE, b"enough of \xff this")


@pytest.mark.parametrize("kind", [HEARD, DURABLE])
@pytest.mark.parametrize("flags", [0, FLAG_REJECTED])
def test_acknowledgements_of_entries_that_were_never_sent(cluster, kind, flags):
    last = cluster.states()[cluster.leader()]["last"]
    for index in (last + 1, HUGE):
        body = struct.pack("<QQQ", 1, index, 1) if kind == HEARD else struct.pack("<Q", index)
        refused(cluster, *pair(cluster, "leader"), kind, body, flags=flags)


def test_acknowledgement_to_a_former_leader_that_lost_its_tail(cluster):
    """It restarted in the same term with a shorter log, which is no reason to disconnect."""
    node, peer = pair(cluster, "follower")
    state = cluster.states()[node]
    frame = build_frame(DURABLE, 0, state["term"], struct.pack("<Q", state["last"] + 2))
    assert cluster.receive(node, peer, frame) is None
    assert cluster.states()[node] == state | {"counters": cluster.states()[node]["counters"]}


def test_appends_that_do_not_continue_the_chain(cluster):
    node, peer = pair(cluster, "follower")
    state = cluster.states()[node]
    last, term = state["last"], state["term"]
    crc = cluster.crc(node, last)
    good = encode_record(term, last + 1, COMMAND, encode_put(b"k", b"v"), crc)
    bad = {
        "wrong previous crc": (crc ^ 1, 1, good),
        "a changed byte": (crc, 1, good[:40] + bytes([good[40] ^ 1]) + good[41:]),
        "a gap": (crc, 1, encode_record(term, last + 2, NOOP, b"", crc)),
        "decreasing term": (crc, 1, encode_record(term - 1, last + 1, NOOP, b"", crc)),
        "a term above the frame's": (crc, 1, encode_record(term + 1, last + 1, NOOP, b"", crc)),
        "an unknown kind": (crc, 1, encode_record(term, last + 1, 99, b"", crc)),
        "fewer records than declared": (crc, 2, good),
        "more records than declared": (crc, 1, good + good),
        "half a record": (crc, 1, good[:20]),
        "none": (crc, 1, b""),
        "huge count": (crc, 2**32 - 1, good),
    }
    for name, (prev_crc, count, records) in bad.items():
        body = append(last, term, prev_crc, last, 10**6, count, records)
        assert refused(cluster, node, peer, APPEND, body), name
        assert cluster.run_until(cluster.settled, 5_000_000)
        state = cluster.states()[node]  # the log has grown, so rebuild the valid record
        last, crc = state["last"], cluster.crc(node, state["last"])
        good = encode_record(term, last + 1, COMMAND, encode_put(b"k", b"v"), crc)
        break_here = name == "huge count"
    assert break_here


def test_same_index_and_term_with_another_crc_is_divergence(cluster):
    """The follower reports the divergence and acknowledges no further entries."""
    node, peer = pair(cluster, "follower")
    state = cluster.states()[node]
    crc = cluster.crc(node, state["last"])
    body = append(state["last"], state["term"], crc ^ 1, state["last"], 10**6, 0)
    assert cluster.receive(node, peer, build_frame(APPEND, 0, state["term"], body)) is None
    assert cluster.states()[node]["diverged"]
    write = cluster.put(peer, b"k", b"v")
    assert cluster.run_until(lambda: write.status >= 0, 5_000_000)
    cluster.run_for(500_000)
    assert cluster.states()[node]["last"] == state["last"]


@pytest.mark.parametrize(("prev", "prev_term"), [(0, 1), (5, 0)])
def test_append_with_an_impossible_previous_entry(cluster, prev, prev_term):
    refused(cluster, *pair(cluster, "follower"), APPEND, append(prev, prev_term, 0, 0, 1, 0))


def test_append_from_a_second_leader_of_the_term(cluster):
    node, leader = pair(cluster, "follower")
    [other] = {0, 1, 2} - {node, leader}
    assert "leads" in refused(cluster, node, other, APPEND, BODIES[APPEND])


def test_append_with_too_many_term_changes(cluster):
    node, peer = pair(cluster, "follower")
    state = cluster.states()[node]
    records, crc = b"", cluster.crc(node, state["last"])
    for i in range(65):
        record = encode_record(state["term"] + i, state["last"] + 1 + i, NOOP, b"", crc)
        crc = int.from_bytes(record[4:8], "little")
        records += record
    body = append(state["last"], state["term"], cluster.crc(node, state["last"]), 0, 1, 65, records)
    refused(cluster, node, peer, APPEND, body, term=state["term"] + 100)


@pytest.mark.parametrize(
    "command",
    [
        b"",
        b"\0",
        bytes(25),
        bytes([1]) + bytes(24),
        bytes([77]) + struct.pack("<QQQ", 9, 1, 1),
        encode_put(b"k", b"v"),
        encode_put(b"k", b"v")[:-1],
    ],
    ids=["empty", "one byte", "no op", "no fields", "unknown op", "no session", "cut short"],
)
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_forwarded_garbage(cluster, role, command):
    good = struct.pack("<BQQQ", 1, 9, 1, 1) + encode_put(b"k", b"v")[25:]
    body = struct.pack("<I", 2) + b"".join(struct.pack("<I", len(x)) + x for x in (good, command))
    refused(cluster, *pair(cluster, role), FORWARD, body)


def test_count_without_commands(cluster):
    refused(cluster, *pair(cluster, "leader"), FORWARD, struct.pack("<I", 2**32 - 1))
    refused(cluster, *pair(cluster, "leader"), REFUSED, struct.pack("<I", 2**32 - 1))


def test_session_registration_for_another_node(cluster):
    node, peer = pair(cluster, "leader")
    for other in (node + 1, 77):
        command = struct.pack("<BQQQQQQ", REGISTER, 0, 0, 0, other, 5, 5)
        body = struct.pack("<II", 1, len(command)) + command
        assert "session" in refused(cluster, node, peer, FORWARD, body)


@pytest.mark.parametrize("is_member", [True, False], ids=["duplicate", "removed directory"])
def test_late_session_registration_changes_nothing(cluster, is_member):
    """Writes of the session are in flight. A leader of 0.7 also proposes for removed nodes."""
    leader = cluster.leader()
    node = (leader + 1) % 3
    setup = cluster.nodes[node].setup
    incarnation = setup.incarnation if is_member else setup.incarnation + 1
    command = struct.pack("<BQQQQQQ", REGISTER, 0, 0, 0, node + 1, incarnation, setup.nonce)
    body = struct.pack("<II", 1, len(command)) + command
    put = cluster.put(node, b"k", b"v")
    frame = build_frame(FORWARD, 0, cluster.states()[leader]["term"], body)
    assert cluster.receive(leader, node, frame) is None
    assert cluster.run_until(lambda: put.status >= 0, 6_000_000)
    assert put.status == 0


def test_read_ticket_out_of_range(cluster):
    refused(cluster, *pair(cluster, "leader"), READ, struct.pack("<Q", 1 << 40))


def test_unsolicited_responses_change_nothing(cluster):
    node, peer = pair(cluster, "follower")
    before = visible(cluster)
    for kind, body in (
        (GRANTED, struct.pack("<QQ", 999, 1)),
        (REFUSED, struct.pack("<IQ", 1, 999)),
        (VOTED, b""),
        (PING, b""),
    ):
        term = cluster.states()[node]["term"]
        assert cluster.receive(node, peer, build_frame(kind, 0, term, body)) is None
    assert visible(cluster) == before


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_fuzzed_frames_never_stop_a_node(cluster, role):
    """A corrupt body may be rejected, ignored or accepted, but the node must keep running."""
    r = random.Random(3)
    node, peer = pair(cluster, role)
    for _ in range(3000):
        kind = r.choice(sorted(BODIES))
        body = bytearray(BODIES[kind])
        for _ in range(r.randrange(4)):
            if body:
                body[r.randrange(min(len(body), 20))] = r.choice((0, 1, 2, 255, r.randrange(256)))
        term = r.choice((0, 1, 1, 1))
        if kind == APPEND and role == "leader":
            term = 0  # in its own term, an append implies two leaders, which is fatal
        frame = build_frame(kind, r.choice((0, 1, 2, 3, 8)), term, bytes(body))
        cluster.receive(node, peer, frame)
        assert cluster.failed(node) is None, (kind, bytes(body))


def plausible_frame(r, cluster, node):
    """Return a well-formed Raft message whose numbers are near those of the receiver."""
    state = cluster.states()[node]

    def near(number):
        return max(0, number + r.choice((-3, -1, 0, 0, 0, 1, 2)))

    term, index, index_term = near(state["term"]), near(state["last"]), near(state["term"])
    round_ = r.randrange(100)
    kind, body = r.choice(
        [
            (VOTE, struct.pack("<QQ", r.choice((0, index)), index_term)),
            (TIMEOUT_NOW, struct.pack("<QQ", index, index_term)),
            (VOTED, b""),
            (HEARD, struct.pack("<QQQ", round_, index, index_term)),
            (DURABLE, struct.pack("<Q", index)),
            (READ, struct.pack("<Q", round_)),
            (APPEND, append(0, 0, 0, index, round_, 0)),
        ]
    )
    return build_frame(kind, r.getrandbits(8) & r.getrandbits(8), term, body)


@pytest.mark.parametrize("seed", range(20))
def test_false_late_and_duplicated_messages_violate_no_invariant(cluster, seed):
    """Such messages can elect two leaders, which stops a node with a message of its own."""
    r = random.Random(seed)
    sent = []
    for _ in range(300):
        node, peer = r.sample(range(3), 2)
        sent.append((node, peer, plausible_frame(r, cluster, node)))
        cluster.receive(*sent[-1])
        cluster.receive(*r.choice(sent))
        if r.random() < 0.3:
            with suppress(Violation):  # the simulator notices the lies
                cluster.run_for(r.choice((100, 10_000, 700_000)))
        if errors := [str(error) for i in range(3) if (error := cluster.failed(i))]:
            assert "invariant violated" not in str(errors)
            break
