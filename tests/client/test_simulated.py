"""The rules for retries, failover and host names, on a simulated network.

python -m tests.client.test_simulated SEEDS [FIRST]     runs more seeds than the test does
"""

import math
import sys
from collections import Counter
from contextlib import contextmanager
from copy import copy

import pytest

from dengine import Client, errors
from tests.client.simulation import FAULTS, PORT, REUSE_S, World

HOSTS = [("n1", "n2", "n3"), ("nodes",), ("n1",), ("proxy",), ("proxy", "n2")]
THREE = HOSTS[0]


@contextmanager
def client_in(world, hosts):
    with world.client_of(Client, [f"{host}:{PORT}" for host in hosts]) as client:
        yield client
    assert not world.sockets, "a socket was left open"


def busy(world, client, seconds):
    end = world.time + seconds
    while world.time < end:
        assert client.put("1", "") == 1
        world.sleep(0.02)


def disturb(world):
    random, node = world.random, world.random.choice(world.nodes)
    match random.choice(["fault", "fault", "all", "recreate", "resolver", "leader"]):
        case "fault":
            world.set_fault(node, random.choice(FAULTS))
        case "all":
            for each in world.nodes:
                world.set_fault(each, random.choice(FAULTS))
        case "recreate":
            world.recreate(node, random.choice([0, 3, 20]))
        case "resolver" if random.random() < 0.3:
            world.set_resolver(random.choice(["silent", "failing", "slow"]))
        case "leader":
            world.own.leader = node.id
    world.later(random.choice([0.3, 3, 12, 50]), heal, world)


def heal(world):
    world.set_resolver(None)
    for node in world.nodes:
        if f"n{node.id}" in world.names:
            node.fault = None


def call(world, client, number):
    """Make one call, check its result and its duration, and return how it ended."""
    timeout = world.random.choice([0.25, 1, 6, 6, 6, 60])
    began, world.paused_s, is_write = world.time, 0.0, world.random.random() < 0.7
    try:
        if is_write:
            value = bytes(world.random.choice([1] * 20 + [100_000]))
            assert client.put(str(number), value, timeout=timeout) == number
        else:
            assert client.get(str(number), timeout=timeout) == b"%d" % number
        ended = "applied"
    except errors.OutcomeUnknownError:
        ended = "unknown"
    except (errors.UnavailableError, errors.NoSpaceError):
        ended = "refused"
    assert world.time - began <= timeout + world.paused_s + 0.001
    return ended if is_write else "read"


def simulate(seed):
    """Run 150 calls under random faults, and return how often each outcome occurred."""
    world, outcomes = World(seed), {}
    world.pause_chance = world.random.choice([0, 0, 0.02])
    with client_in(world, world.random.choice(HOSTS)) as client:
        for number in range(150):
            if world.random.random() < 0.06:
                world.later(world.random.choice([0, 0.001, 0.5]), disturb, world)
            outcomes[f"/kv/{number}"] = call(world, client, number)
            world.sleep(world.random.choice([0] * 10 + [0.05] * 10 + [0.7, 3, 12]))
        world.pause_chance = 0
        world.sleep(100)
        assert client.get("0") == b"0", "the client did not recover"
    for path, ended in outcomes.items():
        times = world.own.applied[path]
        allowed = {"applied": [0, 1] if world.other.applied[path] else [1], "unknown": [0, 1]}
        assert times in allowed.get(ended, [0]), f"{path} was {ended}, and applied {times} times"
    return Counter(outcomes.values())


def simulate_all(seeds):
    total = Counter()
    for seed in seeds:
        try:
            total += simulate(seed)
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise
    return total


@pytest.fixture(autouse=True)
def _without_tracing(monkeypatch):
    monkeypatch.setattr("dengine.client._tracing.is_active", lambda: False)


def test_writes_are_applied_as_reported_and_only_by_the_own_cluster():
    total = simulate_all(range(150))
    assert min(total[each] for each in ("applied", "unknown", "refused", "read")) > 100


@pytest.mark.parametrize("hosts", HOSTS[:2])
@pytest.mark.parametrize("fault", [each for each in FAULTS if each != "full"])
def test_one_sick_node_fails_no_call(hosts, fault):
    for node in range(3):
        with client_in(world := World(node), hosts) as client:
            busy(world, client, 1)
            world.set_fault(world.nodes[node], fault)
            busy(world, client, 10)


# --------------------------------------------------------------------------------------- host names
@pytest.mark.parametrize("hosts", HOSTS[:2])
@pytest.mark.parametrize("resolver", [None, "silent", "failing"])
@pytest.mark.parametrize("back_after_s", [0, 100])
def test_search_for_the_leader_stays_in_the_cluster(hosts, resolver, back_after_s):
    """A later failover would find the search's connection to the other cluster in the pool."""
    with client_in(world := World(1), hosts) as client:
        busy(world, client, 5)
        world.set_resolver(resolver)
        world.recreate(world.nodes[1], back_after_s)
        busy(world, client, 10)
        assert not any(
            getattr(sock.server, "cluster", None) is world.other for sock in world.sockets.values()
        )
    assert not world.other.applied


def test_client_moves_only_to_the_leader_that_its_node_names():
    with client_in(world := World(1), [f"192.0.2.{n}" for n in (3, 2)]) as client:
        world.recreate(world.nodes[1], 0)  # the other cluster's leader has the same ID as ours
        busy(world, client, 10)
    assert {server for _, server in world.requests} == {world.nodes[2]}


def test_client_does_not_move_to_a_deposed_leader():
    with client_in(world := World(1), [f"192.0.2.{n}" for n in (3, 2)]) as client:
        deposed = world.nodes[1]
        deposed.cluster = copy(world.own)  # its outdated view
        deposed.cluster.leader = deposed.id
        busy(world, client, 10)
    assert {server for _, server in world.requests} == {world.nodes[2]}


@pytest.mark.parametrize("hosts", HOSTS[:2])
def test_client_follows_the_leader_and_stays_there(hosts):
    with client_in(world := World(1), hosts) as client:
        for leader in (2, 3, 1):
            world.own.leader = leader
            busy(world, client, 5)
            world.requests.clear()
            busy(world, client, 10)
            assert {server.id for _, server in world.requests} == {leader}


@pytest.mark.parametrize("back_after_s", [0, 100], ids=["moved", "removed"])
def test_failover_resolves_names_again(back_after_s):
    with client_in(world := World(1), THREE) as client:
        busy(world, client, 5)
        world.recreate(world.nodes[1], back_after_s)
        world.sleep(REUSE_S + 15)
        world.set_fault(world.nodes[0], "dead")
        busy(world, client, 5)
    assert not world.other.applied


@pytest.mark.parametrize("has_open_connection", [False, True])
def test_response_that_is_read_after_a_pause_does_not_replace_a_lookup(has_open_connection):
    def pause(sock, request):
        del world.on_request
        world.nodes[0].serve(request, lambda data: sock.deliver(data.replace(b"\r\n", close, 1)))
        world.sleep(0.1)
        world.recreate(world.nodes[0], 0)
        world.sleep(40)

    close = b"\r\nConnection: close\r\n"
    with client_in(world := World(1), ["n1"]) as client:
        if has_open_connection:
            client.get("1")
        world.on_request = pause
        assert client.get("2", timeout=60) == b"2"
        assert client.put("3", "") == 3
    assert not world.other.applied


def test_name_that_does_not_exist_is_not_revived_by_an_outage_of_the_resolver():
    with client_in(world := World(1), ["n1"]) as client:
        busy(world, client, 1)
        world.recreate(world.nodes[0], 1000)
        world.sleep(15)
        for resolver, reason in (None, "Name not known"), ("failing", "Temp"), ("silent", "timed"):
            world.resolver = resolver
            with pytest.raises(errors.NotProposedError, match=reason):
                client.put("1", "")


@pytest.mark.parametrize("error", [RuntimeError("no thread"), OSError("no descriptor")])
def test_lookup_that_cannot_start_is_an_outage(error):
    def fail(*_):
        raise error

    with client_in(world := World(1), ["n1"]) as client:
        busy(world, client, 1)
        world.look_up = fail
        world.sleep(15)
        assert client.put("1", "") == 1
        del world.look_up
        world.recreate(world.nodes[0], 1000)
        world.sleep(15)
        with pytest.raises(errors.NotProposedError, match="Name not known"):
            client.put("1", "")
        world.look_up = fail
        with pytest.raises(errors.NotProposedError, match=f"cannot resolve n1: {error}"):
            client.put("1", "")


def test_closed_connection_makes_an_address_suspect_at_once():
    with client_in(world := World(1), ["n1"]) as client:
        busy(world, client, 1)
        old = world.names["n1"]
        world.set_fault(world.nodes[0], "dead")
        world.place(type(world.nodes[0])(world.own, 1))
        world.owners[old] = type(world.nodes[0])(world.other, 1)
        busy(world, client, 1)
    assert not world.other.applied


@pytest.mark.parametrize("hosts", HOSTS)
@pytest.mark.parametrize("resolver", ["silent", "failing"])
@pytest.mark.parametrize("timeout", [0.05, 6, math.inf])
def test_last_addresses_are_used_while_the_resolver_is_down(hosts, resolver, timeout):
    with client_in(world := World(1), hosts) as client:
        busy(world, client, 5)
        world.set_resolver(resolver)
        for _ in range(5):
            world.sleep(15)
            assert client.put("1", "", timeout=timeout) == 1
        if hosts in HOSTS[:2]:
            world.set_fault(world.nodes[0], "dead")
            busy(world, client, 30)


def test_open_connection_outlives_its_name():
    """Kubernetes and Consul withdraw the name of a node that is not ready."""
    with client_in(world := World(1), THREE) as client:
        busy(world, client, 5)
        world.names = {"proxy": world.names["proxy"]}
        busy(world, client, 30)


def test_retry_is_not_sent_if_connecting_outlasts_the_window():
    with client_in(world := World(1), ["n1"]) as client:
        world.set_fault(node := world.nodes[0], "lossy")
        world.later(0.01, world.set_fault, node, "gone")
        world.later(40, world.set_fault, node, None)
        with pytest.raises(errors.OutcomeUnknownError):
            client.put("1", "", timeout=60)
    assert world.own.applied == {"/kv/1": 1}


def test_retry_after_is_obeyed():
    with client_in(world := World(1), ["n1"]) as client:
        world.set_fault(world.nodes[0], "busy")
        with pytest.raises(errors.NotProposedError):
            client.put("1", "", timeout=3.5)
    assert len(world.requests) == 1 + 4  # the first asks for a deadline


if __name__ == "__main__":
    count, first = [*map(int, sys.argv[1:]), 0][:2]
    print(f"{count} seeds passed:", dict(simulate_all(range(first, first + count))))
