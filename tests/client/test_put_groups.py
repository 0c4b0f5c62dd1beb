"""Concurrent puts of an AsyncClient share a request, and each still behaves as if it were alone."""

import asyncio
import base64
import itertools
import json
import re
import time
from contextlib import ExitStack, asynccontextmanager
from math import inf

import pytest

from dengine import Client, errors
from dengine._system.clock import monotonic
from dengine.client._deadline import Deadline
from dengine.client._retry_state import DEADLINE_WINDOW_S, RETRY_WINDOW_S
from tests.client.groups import FIRST_GROUPED, KEYS, Recording, busy_client
from tests.shared.processes import paused
from tests.support.cluster import Cluster, eventually, request
from tests.support.engines import run, until
from tests.support.fake_node import drop
from tests.support.proxies import proxy, proxy_process
from tests.support.requirements import needs_program

SETTINGS = {
    "limits.key_bytes": 300,
    "limits.value_bytes": 5000,
    "raft.read_consistency.default_policy": "LinearizableRead",
}


@pytest.fixture(autouse=True)
def _regardless_of_speed(monkeypatch):
    monkeypatch.setattr("dengine.client._tracing.is_active", lambda: False)
    monkeypatch.setattr("dengine.client._tasks.FIRST_WAIT_S", 20)
    monkeypatch.setattr("dengine.client._groups.PAUSE_CALLS", len(KEYS))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("puts"), 1, settings=SETTINGS) as cluster:
        yield cluster.nodes[1]


def write(client, keys=KEYS, value=b"v", **options):
    puts = (client.put(key, value, **options) for key in keys)
    return asyncio.gather(*puts, return_exceptions=True)


def kinds(results):
    return {*map(type, results)}


@asynccontextmanager
async def busy_writer(*ports, **options):
    """Yield a client that has open connections, the node's settings and a lasting deadline."""
    async with Recording([f"127.0.0.1:{port}" for port in ports], **options) as client:
        for _ in range(2):
            assert kinds(await write(client)) == {int}
        client._deadlines.current = Deadline(client._deadlines.current.header, inf, inf, inf)
        client._latency.seconds = client._latency.shortest = 0.0  # or a busy machine forms no group
        client.groups()
        yield client


# --------------------------------------------------------------------------------------- the route
def put(key, value=b"v"):
    key, value = base64.b64encode(key).decode(), base64.b64encode(value).decode()
    return {"key_base64": key, "value_base64": value, "idempotency_key": key[:200]}


def post(node, *puts, **headers):
    return request(node.http, "POST", "/puts", json.dumps({"puts": puts}), headers)


def test_either_route_recognizes_a_retry_of_the_other(node):
    def single(key):
        headers = {"Idempotency-Key": put(key)["idempotency_key"]}
        return request(node.http, "PUT", f"/kv/{key.decode()}", b"v", headers).json["revision"]

    first = single(b"first")
    assert post(node, put(b"first"), put(b"second")).json["revisions"] == [first, first + 1]
    assert single(b"second") == first + 1
    assert post(node, put(b"first", b"other")).json["codes"] == ["idempotency_key_reused"]


def test_limits_apply_to_each_put(node):
    puts = put(b"k" * 301), put(b"l" * 300, bytes(5000)), put(b"large", bytes(5001))
    assert post(node, *puts).json["codes"] == ["key_too_large", "ok", "value_too_large"]


@pytest.mark.parametrize(
    "others",
    [
        [put(b"k")] * 50,
        [put(b"k", bytes(800_000))],
        [put(b"")],
        [put(b"k") | {"idempotency_key": "a b"}],
        [put(b"k") | {"idempotency_key": "a\n"}],
        [put(b"k") | {"value_base64": "?"}],
        [put(b"k") | {"ttl": 5}],
        [{"key_base64": "aw=="}],
        [None],
    ],
)
def test_nothing_of_a_malformed_group_is_applied(node, others):
    assert post(node, put(b"never"), *others).status in (400, 413)
    assert request(node.http, "GET", "/kv/never").status == 404


def test_key_that_a_proxy_adds_is_returned(node):
    assert "Idempotency-Key" not in post(node, put(b"k")).headers
    assert post(node, put(b"k"), **{"Idempotency-Key": "p"}).headers["Idempotency-Key"] == "p"


# -------------------------------------------------------------------------------------- the client
@pytest.mark.parametrize("uv", [False, True])
def test_each_put_has_its_own_revision(node, uv):
    async def main():
        async with busy_writer(node.http) as client:
            *revisions, no_key, wrong_type, too_long = await write(
                client, [*KEYS, "", 5, "k" * 301]
            )
            assert client.groups() == 1
            assert [(await client.entry(key)).mod_revision for key in KEYS] == revisions
            assert len({*revisions}) == len(KEYS)
            assert type(no_key) is type(too_long) is errors.TooLargeError
            assert type(wrong_type) is TypeError
            assert len({*await write(client, KEYS * 20)}) == 20 * len(KEYS)  # more than max_calls

    run(main(), uv)


def test_puts_that_go_alone(node):
    async def main():
        async with busy_writer(node.http) as client:
            await write(client, KEYS[: FIRST_GROUPED + 1])
            for options in (
                {"ttl": 600},
                {"if_revision": 1},
                {"timeout": 0.9},
                {"value": bytes(4097)},
            ):
                await write(client, **options)
            assert client.groups() == 0

    run(main())


def test_metrics_count_each_call(node):
    def count(route, status):
        text = request(node.health, "GET", "/metrics").body.decode()
        return sum(map(float, re.findall(f'route="{route}",status="{status}"}} (.*)', text)))

    async def main():
        async with busy_writer(node.http) as writer, busy_client(node.http) as reader:
            series = ("put", 200), ("get", 200), ("get", 404)
            before = [count(*each) for each in series]
            await write(writer)
            await reader.read([*KEYS, "missing"])
            assert writer.groups() == reader.groups() == 1
            assert [count(*each) - n for each, n in zip(series, before, strict=True)] == [40, 40, 1]

    run(main())


@pytest.mark.parametrize("victim", [FIRST_GROUPED, -1], ids=["sender", "other"])
def test_cancellation_affects_one_put(node, victim):
    async def main():
        async with busy_writer(node.http) as client:
            for steps in range(8):
                keys = [b"cancel/%d/%d/%d" % (victim, steps, i) for i in range(40)]
                puts = {key: asyncio.create_task(client.put(key, "v")) for key in keys}
                for _ in range(steps):
                    await asyncio.sleep(0)
                was_sent = client.groups()
                puts[keys[victim]].cancel()
                await asyncio.wait(puts.values())
                del puts[keys[victim]]
                for key, task in puts.items():
                    item = await client.item(key)
                    assert (item.mod_revision, item.version) == (task.result(), 1)
                assert was_sent or await client.get(keys[victim]) is None
                client.groups()
            assert client._loop_state().calls.taken == 0

    run(main())


def refusal(code, **headers):
    def respond(handler):
        count = len(KEYS) - FIRST_GROUPED
        body = json.dumps({"revisions": [0] * count, "codes": [code] * count})
        handler.answer(200, body.encode(), **headers)

    return respond


@pytest.mark.parametrize(
    ("respond", "error"),
    [
        (refusal("no_space"), errors.NoSpaceError),
        (refusal("no_space", Idempotency_Key="of a proxy"), errors.OutcomeUnknownError),
        (refusal("outcome_unknown"), errors.OutcomeUnknownError),
        (lambda handler: handler.answer(403, b"<html>"), errors.NoSpaceError),
        (lambda handler: handler.answer(502, b"<html>"), errors.OutcomeUnknownError),
        (lambda handler: handler.answer(200, b"<html>"), errors.OutcomeUnknownError),
        (lambda handler: handler.problem(404, "not_found"), errors.OutcomeUnknownError),
        (drop, errors.OutcomeUnknownError),
    ],
)
def test_what_a_group_tells_about_a_put_whose_retry_is_refused(peer, respond, error):
    def fail(handler):
        deadlines.add(handler.headers["Dengine-Deadline"])
        respond(handler) if handler.path == "/puts" else handler.problem(507, "no_space")
        return True

    async def main():
        async with writer_of(peer) as client:
            peer.fail = fail
            assert kinds((await write(client, timeout=3))[FIRST_GROUPED:]) == {error}

    deadlines = set()
    run(main())
    assert deadlines == {"41250"}


@asynccontextmanager
async def writer_of(peer):
    async with busy_writer(peer.server_port) as client:
        client._deadlines.limits = client._deadlines.limits._replace(puts=50)
        yield client


def test_put_of_a_lost_group_that_gets_no_slot_is_unknown(peer):
    async def main():
        async with writer_of(peer) as client:
            peer.fail = drop
            client._loop_state().requests.limit = 0
            results = await write(client, timeout=1)
            assert kinds(results[:FIRST_GROUPED]) == {errors.OverloadedError}
            assert kinds(results[FIRST_GROUPED:]) == {errors.OutcomeUnknownError}

    run(main())


@pytest.mark.parametrize(("max_calls", "in_flight"), [(None, 400), (100, 100)])
def test_only_an_explicit_max_calls_limits_grouped_puts(node, max_calls, in_flight):
    async def main():
        async with busy_writer(node.http, max_calls=max_calls) as client:
            client._latency.seconds = 0.3  # a slow link does not end grouping either
            with paused(node.process.pid):
                puts = write(client, KEYS * 10)
                await until("groups are sent", lambda: "/puts" in client.paths)
                assert client.groups() == in_flight // 50
            assert kinds(await puts) == {int}

    run(main())


def test_group_does_not_use_an_expired_deadline(node):
    async def main():
        async with busy_writer(node.http) as client:
            client._deadlines.current = Deadline("Dengine-Deadline: 1\r\n")
            assert kinds(await write(client)) == {int}
            assert len(client.paths) == FIRST_GROUPED + 1

    run(main())


def test_retry_window_starts_with_the_group(peer, monkeypatch):
    def fail(handler):
        if handler.path != "/puts":
            return False
        lost_s.append(DEADLINE_WINDOW_S + 1)
        return drop(handler)

    async def main():
        async with writer_of(peer) as client:
            monkeypatch.setattr(client._network, "now", lambda: monotonic() + sum(lost_s))
            peer.fail = fail
            lost = (await write(client))[FIRST_GROUPED:]
            assert kinds(lost) == {errors.OutcomeUnknownError}
            assert "too late to repeat it" in str(lost[0])

    lost_s = []
    run(main())


def test_lost_group_is_retried_for_as_long_as_its_deadline_is_valid(peer, monkeypatch):
    def fail(handler):
        if handler.path != "/puts":
            return False
        lost_s.append(RETRY_WINDOW_S + 2)
        return drop(handler)

    async def main():
        async with writer_of(peer) as client:
            monkeypatch.setattr(client._network, "now", lambda: monotonic() + sum(lost_s))
            peer.fail = fail
            assert (kinds(await write(client, timeout=30)), len(lost_s)) == ({int}, 1)

    lost_s = []
    run(main())


@pytest.mark.long
def test_timeout_affects_one_put(node, monkeypatch):
    async def main():
        async with busy_writer(node.http) as client:
            monkeypatch.setattr("dengine.client._tasks.FIRST_WAIT_S", 0.1)
            client._latency.seconds = 0.0
            with paused(node.process.pid):
                patient = write(client)
                assert kinds(await write(client, ["k"], timeout=1)) == {errors.OutcomeUnknownError}
            assert (kinds(await patient), client.groups()) == ({int}, 1)

    run(main())


@pytest.mark.long
def test_forbidden_key_and_a_lost_leader(tmp_path):
    async def main():
        async with busy_writer(node.http, token=token) as client:
            *revisions, error = await write(client, [*KEYS, "secret"])
            assert (kinds(revisions), client.groups()) == ({int}, 1)
            assert isinstance(error, errors.AccessError)
            assert "'secret'" in str(error)
            cluster.kill(*cluster.nodes.keys() - {node.id})
            await until("it notices", lambda: cluster.check(node.id, "/primary") == 503)
            assert kinds(await write(client, timeout=4)) == {errors.NotProposedError}
            assert client.groups() == 1

    with Cluster(tmp_path, settings={"access.required": True}) as cluster:
        node = cluster.nodes[cluster.wait_leader()]
        admin = {"Authorization": f"Bearer {(node.data / 'admin.token').read_text().strip()}"}
        rights = b'{"rights": ["write"], "prefixes": ["app/"]}'
        token = request(node.health, "PUT", "/admin/tokens/app", rights, admin).json["token"]
        run(main())


def ports_of(cluster):
    return [getattr(each, port) for port in ("http", "health") for each in cluster.nodes.values()]


async def write_and_check(client, cluster, disturb):
    """Each put must be the one event at its revision, and follow all that ended before it began."""

    async def work(number):
        for turn in itertools.count():
            if faults.done() and turn > 20:
                return
            change, floor = (b"r/%d" % (number % 16), b"%d %d" % (number, turn)), latest[0]
            revision = await client.put(*change)
            assert revision > floor
            assert written.setdefault(revision, change) == change
            latest[0] = max(latest[0], revision)
            await asyncio.sleep(0.05 - time.monotonic() % 0.05)  # so that all wake up together

    written, latest = {}, [first := await client.put("first", "")]
    faults = asyncio.create_task(asyncio.to_thread(disturb, written))
    await asyncio.gather(faults, *map(work, range(80)))
    assert await client.put("last", "") == first + len(written) + 1
    url = f"127.0.0.1:{cluster.nodes[cluster.wait_leader()].http}"
    with Client(url) as reader, reader.watch(prefix="r/", since=first) as watch:
        for event in itertools.islice(watch, len(written)):
            assert [(each.key, each.value) for each in event.changes] == [written[event.revision]]


@pytest.mark.long
@pytest.mark.parametrize(
    "way",
    ["direct", *(pytest.param(name, marks=needs_program(name)) for name in ("nginx", "haproxy"))],
)
def test_puts_are_applied_once_while_leaders_are_frozen_and_killed(tmp_path, monkeypatch, way):
    def disturb(written):
        def wait_for_puts():
            goal = len(written) + 1500
            eventually("more puts", lambda: len(written) > goal, 60)

        for _ in range(2):
            wait_for_puts()
            with paused(cluster.nodes[cluster.wait_leader()].process.pid):
                wait_for_puts()
            wait_for_puts()
            cluster.kill(leader := cluster.wait_leader())
            wait_for_puts()
            cluster.start(leader)

    async def main():
        async with Recording([f"127.0.0.1:{port}" for port in ports]) as client:
            await write_and_check(client, cluster, disturb)
            assert client.groups() > 20

    monkeypatch.setattr("dengine.client._tasks.FIRST_WAIT_S", 0.1)
    with Cluster(tmp_path) as cluster, ExitStack() as stack:
        ports = ports_of(cluster)
        ports = ports[:3] if way == "direct" else [stack.enter_context(proxy(way, ports, tmp_path))]
        asyncio.run(main())


@pytest.mark.long
@needs_program("nginx")
def test_proxy_that_forbids_the_route(tmp_path):
    async def main(*ports):
        async with Recording([f"127.0.0.1:{port}" for port in ports]) as client:
            await write_and_check(client, cluster, lambda _: None)
            return client.groups()

    forbid = {"recursive_error_pages": "location = /puts { return 403; } recursive_error_pages"}
    with (
        Cluster(tmp_path) as cluster,
        proxy_process("nginx", ports_of(cluster), tmp_path, forbid) as (front, _),
    ):
        assert run(main(front)) > 0
        run(main(*ports_of(cluster)[:3]))


# ------------------------------------------------------------------------------------------ update
@pytest.mark.parametrize(("count", "batches"), [(4800, 1), (10_001, 3)])
def test_update_that_fits_only_as_text_is_still_one_batch(node, count, batches):
    pairs = {b"bulk/%05d" % n: b"x" * 256 for n in range(count)}
    with Client(f"127.0.0.1:{node.http}", timeout=20) as client:
        before = client.put("k", "")
        client.update(pairs)
        assert client.put("k", "") == before + batches + 1
        assert client.get_many([min(pairs), max(pairs)]) == [b"x" * 256] * 2
        assert client.delete_range("bulk/") == count
