"""The gRPC API, where the comparison with etcd does not reach: streams, elections and clusters."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from aetcd.rpc import kv_pb2, rpc_pb2

from dengine._server.etcd.messages import FIELD_NUMBERS, MESSAGES
from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import WATCH_HEALTH, Channel, framed, needs_grpc
from tests.etcd.harness import WITHIN_S, b64, call
from tests.etcd.streams import watch
from tests.support.cluster import ROOT, eventually, request

pytestmark = [pytest.mark.long, needs_grpc]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with Gateways(tmp_path_factory.mktemp("grpc"), 3) as opened:
        yield opened


@pytest.fixture
def channel(cluster: Gateways) -> Iterator[Channel]:
    with Channel(cluster.ports[1]) as opened:
        yield opened


def test_field_numbers_are_those_of_etcd() -> None:
    theirs = {**kv_pb2.DESCRIPTOR.message_types_by_name, **rpc_pb2.DESCRIPTOR.message_types_by_name}
    theirs["Header"] = theirs["ResponseHeader"]
    compared = [
        (field.number, FIELD_NUMBERS.get((message, name), number), message, name)
        for message, fields in MESSAGES.items()
        if message in theirs
        for number, name in enumerate(fields, 1)
        if (field := theirs[message].fields_by_name.get(name))
    ]
    assert len(compared) > 130
    assert not [each for each in compared if each[0] != each[1]]


def test_content_type_with_a_parameter(channel: Channel) -> None:
    channel.metadata["content-type"] = "application/grpc; charset=utf-8"
    assert channel("Status").leader


def test_cancelling_thousands_of_calls_keeps_the_connection(channel: Channel) -> None:
    for _ in range(3000):
        channel.open("Watch").reset()
    assert channel("Status").leader
    assert channel.goaway is None


def test_lock_request_leaves_the_queue_at_its_deadline(channel: Channel) -> None:
    channel("Lock", name=b"deadline")
    queue = watch(channel, key=b"deadline/", range_end=b"deadline0")
    channel.metadata["grpc-timeout"] = "1000m"
    assert channel.start("Lock", name=b"deadline").error() == (4, "context deadline exceeded")
    assert [queue.next().events[0].type for _ in range(2)] == [0, 1]
    channel.metadata["grpc-timeout"] = "soon"
    assert channel.open("Watch").error()[0] == 13


def test_health_check_follows_the_quorum(tmp_path: Path) -> None:
    with Gateways(tmp_path, 2) as pair, Channel(pair.ports[1]) as channel:
        eventually("it serves", lambda: channel("Check").status == 1, WITHIN_S)
        assert channel.start("Check", service="other").error()[0] == 5
        stream = channel.start(WATCH_HEALTH)
        assert stream.next().status == 1
        pair.kill(2)
        assert stream.next().status == channel("Check").status == 2


def test_aetcd(cluster: Gateways) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.etcd.aetcd_program", str(cluster.ports[2])],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.stdout.splitlines() == [
        "PUT aetcd/a",
        "PUT aetcd/a",
        "PUT aetcd/b",
        "DELETE aetcd/b",
        "DELETE aetcd/a",
        "3.5.13",
        "3",
    ], done.stderr


def test_cluster_calls_and_metrics(cluster: Gateways, channel: Channel) -> None:
    assert [member.ID for member in channel("MemberList").members] == [1, 2, 3]
    assert channel("Status").header.member_id == 1
    assert not channel("Alarm").alarms
    assert channel.start("Alarm", action=2).error()[0] == 12
    assert channel.start("Authenticate").error() == (9, "etcdserver: authentication is not enabled")
    text = request(cluster.nodes[1].health, "GET", "/metrics").body.decode()
    assert 'dengine_grpc_requests_total{code="Unimplemented",method="Alarm"} 1.0' in text
    assert re.search("^dengine_grpc_connections [1-9]", text, re.M)


@pytest.mark.parametrize(
    ("method", "advice"),
    [
        ("Snapshot", "dengine backup"),
        ("MemberAdd", "dengine member"),
        ("UserAdd", "dengine token"),
        ("/no/such%method", "/no/such%method is not implemented"),
    ],
)
def test_other_methods_name_the_alternative(channel: Channel, method: str, advice: str) -> None:
    code, message = channel.open(method).error()
    assert code == 12
    assert advice in message


def test_keep_alive_stream_ends_when_the_client_half_closes(channel: Channel) -> None:
    lease, stream = channel("LeaseGrant", TTL=60).ID, channel.open("LeaseKeepAlive")
    for id, ttl in ((lease, 60), (777, 0)):
        stream.send(ID=id)
        assert ttl == stream.next().TTL
    stream.write(b"", end=True)
    assert stream.next() is None


def test_renewals_of_one_stream_share_entries_and_keep_their_order(
    cluster: Gateways, channel: Channel
) -> None:
    lease, stream = channel("LeaseGrant", TTL=60).ID, channel.open("LeaseKeepAlive")
    ids = [lease if n % 2 else 1000 + n for n in range(2000)]
    before = cluster.metrics(1)["commit"]
    stream.write(
        b"".join(framed(rpc_pb2.LeaseKeepAliveRequest(ID=id).SerializeToString()) for id in ids)
    )
    responses = [stream.next() for _ in ids]
    assert [(each.ID, each.TTL) for each in responses] == [
        (id, 60 if id == lease else 0) for id in ids
    ]
    assert cluster.metrics(1)["commit"] - before < 300


# --------------------------------------------------------------------------------------- watches
def test_watch_is_cancelled_once(channel: Channel) -> None:
    stream = watch(channel, key=b"cancel", watch_id=7)
    for number in (99, 7, 7):
        stream.send(cancel_request={"watch_id": number})
    response = stream.next()
    assert (response.watch_id, response.canceled) == (7, True)
    channel("Put", key=b"cancel")
    stream.send(create_request={"key": b"cancel", "watch_id": 7})
    response = stream.next()
    assert (response.watch_id, response.created, response.canceled) == (7, True, False)


def test_watch_passes_a_large_value_of_another_key(channel: Channel) -> None:
    first = channel("Put", key=b"secret", value=bytes(1 << 20)).header.revision
    revision = channel("Put", key=b"configmap").header.revision
    stream = watch(channel, key=b"configmap", start_revision=first)
    assert [event.kv.mod_revision for event in stream.next().events] == [revision]


def test_large_revision_arrives_in_fragments(channel: Channel) -> None:
    keys = [b"fragment/%d" % i for i in range(6)]
    for key in keys:
        channel("Put", key=key, value=bytes(700_000))
    stream = watch(channel, key=b"fragment/", range_end=b"fragment0", prev_kv=True, fragment=True)
    channel("DeleteRange", key=b"fragment/", range_end=b"fragment0")
    parts = [stream.next() for _ in range(3)]
    assert [part.fragment for part in parts] == [True, True, False]
    assert [event.prev_kv.key for part in parts for event in part.events] == keys


def test_progress_follows_all_earlier_events(channel: Channel) -> None:
    """The watches are far behind when the request arrives, and writes continue meanwhile."""
    puts = [channel.start("Put", key=b"progress", value=bytes(20_000)) for _ in range(100)]
    written = sorted(put.result().header.revision for put in puts)
    newest = channel("Put", key=b"elsewhere").header.revision
    stream = channel.open("Watch")
    for _ in range(3):
        stream.send(create_request={"key": b"progress", "start_revision": written[0]})
    stream.send(progress_request={})
    seen: dict[int, list[int]] = {0: [], 1: [], 2: []}
    while (response := stream.next()).watch_id != -1:
        seen[response.watch_id] += [event.kv.mod_revision for event in response.events]
        if len(written) < 110:
            written.append(channel("Put", key=b"progress").header.revision)
    assert response.header.revision >= newest
    expected = [revision for revision in written if revision <= response.header.revision]
    assert seen == dict.fromkeys(seen, expected)


def test_progress_never_precedes_the_start_of_a_watch(channel: Channel) -> None:
    revision = channel("Put", key=b"future").header.revision
    stream = watch(channel, key=b"future", start_revision=revision + 2)
    stream.send(progress_request={})
    stream.send(create_request={"key": b"barrier"})
    while not (response := stream.next()).created:
        assert response.header.revision > revision
    written = [channel("Put", key=b"future").header.revision for _ in range(2)]
    while not (response := stream.next()).events:
        assert response.header.revision > revision
    assert response.events[0].kv.mod_revision == min(r for r in written if r >= revision + 2)


def test_idle_watch_is_notified_of_progress(channel: Channel) -> None:
    stream = watch(channel, key=b"idle", progress_notify=True)
    revision = channel("Put", key=b"elsewhere").header.revision
    while (response := stream.next()).header.revision < revision:
        assert not response.events
    assert (response.watch_id, response.events) == (0, ())


def test_event_at_the_compacted_revision_has_no_previous_value(channel: Channel) -> None:
    revisions = [channel("Put", key=b"edge", value=b"%d" % i).header.revision for i in range(3)]
    channel("Compact", revision=revisions[1])
    events = watch(channel, key=b"edge", start_revision=revisions[1], prev_kv=True).next().events
    assert [event.prev_kv and event.prev_kv.value for event in events] == [None, b"1"]


# --------------------------------------------------------------------------- locks and elections
def test_cancelled_lock_call_leaves_the_queue(channel: Channel) -> None:
    def queued(count: int) -> None:
        eventually(
            f"{count} keys",
            lambda: channel("Range", key=b"lock/", range_end=b"lock0").count == count,
            WITHIN_S,
        )

    held = channel("Lock", name=b"lock").key
    leaving = channel.start("Lock", name=b"lock")
    queued(2)
    staying = channel.start("Lock", name=b"lock")
    queued(3)
    leaving.reset()
    queued(2)
    channel("Unlock", key=held)
    assert staying.result().key != held


def test_json_observer_waits_for_the_first_leader(cluster: Gateways, channel: Channel) -> None:
    with closing(HTTPConnection("127.0.0.1", cluster.ports[1], timeout=WITHIN_S)) as connection:
        connection.request("POST", "/v3/election/observe", json.dumps({"name": b64("empty")}))
        with connection.getresponse() as response:
            assert response.status == 200
            channel("Campaign", name=b"empty", value=b"anna")
            assert json.loads(response.readline())["result"]["kv"]["value"] == b64("anna")


def test_election(cluster: Gateways, channel: Channel) -> None:
    assert channel.start("Leader", name=b"vote").error() == (2, "election: no leader")
    observer = channel.start("Observe", name=b"vote")
    anna = vars(channel("Campaign", name=b"vote", value=b"anna").leader)
    assert observer.next().kv.value == b"anna"
    again = channel("Campaign", name=b"vote", value=b"anna 2", lease=anna["lease"]).leader
    assert vars(again) == anna
    bert = channel.start("Campaign", name=b"vote", value=b"bert")
    channel("Proclaim", leader=anna, value=b"anna 3")
    assert [observer.next().kv.value for _ in range(2)] == [b"anna 2", b"anna 3"]
    found = call(cluster.ports[3], "election/leader", name=b64("vote")).json["kv"]
    assert (found["value"], found["create_revision"]) == (b64("anna 3"), str(anna["rev"]))
    assert not bert.messages
    channel("Resign", leader=anna)
    assert bert.result().leader.key == channel("Leader", name=b"vote").kv.key
    assert observer.next().kv.value == b"bert"
    for stale in (anna, {**anna, "rev": 0}):
        assert channel.start("Proclaim", leader=stale).error() == (2, "election: not leader")
    assert channel.start("Resign").error() == (2, '"leader" field must be provided')


# ------------------------------------------------------------------------------ losing the leader
def test_streams_end_without_a_leader(tmp_path: Path) -> None:
    with Gateways(tmp_path, 3) as cluster:
        leader = cluster.wait_leader()
        survivor, follower = (i for i in cluster.nodes if i != leader)
        port = cluster.ports[survivor]
        with Channel(port, hasleader="true") as strict, Channel(port) as plain:
            streams = [watch(each, key=b"k") for each in (strict, plain)]
            cluster.kill(leader, follower)
            assert [stream.error() for stream in streams] == [
                (14, "etcdserver: no leader"),
                (14, "etcdserver: the leader is unreachable"),
            ]
            assert plain.start("Range", key=b"k").error() == (14, "etcdserver: no leader")
            assert plain("Range", key=b"k", serializable=True).count == 0


def test_stopping_node_ends_its_streams_and_exits(tmp_path: Path) -> None:
    with Gateways(tmp_path, 1) as cluster, Channel(cluster.ports[1]) as channel:
        stream = watch(channel, key=b"k")
        assert cluster.terminate(1) == 0
        assert stream.error() == (14, "etcdserver: server stopped")
        assert channel.goaway == bytes(4)
        assert "ERROR" not in cluster.nodes[1].log.read_text()
