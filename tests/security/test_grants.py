"""A token whose permissions differ by prefix has none of those of one prefix under another."""

import json
import random
from contextlib import ExitStack, closing
from itertools import combinations

import pytest

from dengine._server.route_table import ROUTES
from tests.cli.invoke import dengine as cli
from tests.etcd.grpc_client import needs_grpc
from tests.security.harness import create_token, run_node, token_request
from tests.security.requests import OWN, REQUESTS, Draw
from tests.security.test_isolation import SECRET, TRACES, TRANSPORTS, Race, Secured
from tests.support.cluster import eventually, request

ALL = ("read", "write", "watch")
SUBSETS = [subset for size in range(4) for subset in combinations(ALL, size)]
PLAN = [
    (route, transport, build)
    for route in ROUTES
    for transport in TRANSPORTS[route.port]
    for build in REQUESTS.get(route.line, ())
]


def use_new_token(race, node, rights):
    """Give the race a token with these rights under app/, and with all under mine/."""
    allow = [{"rights": ALL, "prefixes": ["mine/"]}, {"rights": rights, "prefixes": ["app/"]}]
    admin = (node.data / "admin.token").read_text().strip()
    token = create_token(node.health, admin, f"t{race.rng.getrandbits(32)}", {"allow": allow})
    race.token = {"Authorization": f"Bearer {token}"}
    eventually(
        "node 1 knows the token",
        lambda: request(race.node.health, "GET", "/metrics", None, race.token).status == 200,
        10,
    )


def attempt(race, route, transport, build, outside):
    """Return whether a request was denied, has shown a value, and has changed a key or a lease."""

    def state():
        own, others = race.items()
        assert others == race.others
        return {key: item["revision"] for key, item in own.items()}, race.renewals()

    lease = race.ask("POST", "/leases", {"ttl": 600})["id"]
    puts = [{"put": {"key": key, "value": SECRET, "lease": lease}} for key in OWN]
    race.ask("POST", "/txn", {"then": puts})
    before = state()
    with ExitStack() as stack:
        send = (race.grpc if transport == "grpc" else race.http)(stack, route, transport)
        denied, data = send(build(draw := Draw(race.rng, lease, outside)))()
    is_changed = state() != before
    assert denied or not draw.names_others
    race.ask("DELETE", f"/leases/{lease}")
    race.ask("DELETE", "/kv?prefix=app/")
    return denied, any(trace in data for trace in TRACES), is_changed


def check_every_request(race, node, subsets=SUBSETS):
    for rights in subsets:
        use_new_token(race, node, rights)
        shown = changed = 0
        for route, transport, build in PLAN:
            where = route.line, transport, rights
            denied, shows, changes = attempt(race, route, transport, build, outside=False)
            assert not shows or ("watch" if "watch" in route.line else "read") in rights, where
            assert not changes or "write" in rights, where
            assert not denied or rights != ALL or "machines" in route.line, where
            shown, changed = shown + shows, changed + changes
            if rights == ALL:
                attempt(race, route, transport, build, outside=True)
        assert (shown > 0, changed > 0) == ({*rights} - {"write"} != set(), "write" in rights)


@needs_grpc
@pytest.mark.long
def test_every_route_applies_the_permissions_of_the_key(tmp_path):
    with Secured(tmp_path) as cluster, closing(Race(cluster, random.Random(7))) as race:
        check_every_request(race, cluster.nodes[1])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    yield from run_node(tmp_path_factory.mktemp("grants"), True)


def token(node, line, status=0):
    login = {"DENGINE_ACCESS_TOKEN": node.tokens["admin"]}
    health = f"127.0.0.1:{node.ports['health']}"
    return cli("token", *line.split(), "--health", health, env=login, status=status)


def test_command_creates_lists_and_changes_grants(node):
    def grants():
        listed = json.loads(token(node, "list --json").stdout)
        [found] = [each for each in listed if each["name"] == "worker"]
        return [(each["rights"], each["prefixes"]) for each in found["allow"] or [found]]

    token(node, "new worker --allow read,watch:flags/ --allow write:a:b/")
    assert grants() == [(["read", "watch"], ["flags/"]), (["write"], ["a:b/"])]
    token(node, "change worker --allow read --allow write:w/")
    assert grants() == [(["read"], []), (["write"], ["w/"])]
    assert "differ by prefix" in token(node, "change worker --read --write", status=1).stderr
    token(node, "change worker --read --write --prefix a/ --prefix b/")
    assert grants() == [(["read", "write"], ["a/", "b/"])]


@pytest.mark.parametrize(
    ("options", "status", "message"),
    [
        ("--read --prefix a/ --write --prefix b/", 2, "--allow read:a/ --allow write:b/"),
        ("--prefix a/ --read --prefix b/ --write", 2, "--allow read:a/ --allow write:b/"),
        ("--allow read:a/ --write", 2, "cannot be combined"),
        ("--allow read:a/,write:b/", 2, "Repeat --allow"),
        ("--allow reed:a/", 1, "reed"),
        ("--allow flags/", 1, "flags/"),
        ("--allow admin:a/", 1, "applies to all keys"),
    ],
)
def test_unclear_permissions_are_refused(node, options, status, message):
    assert message in token(node, f"new unclear {options}", status).stderr
    listed = token_request(node.ports["health"], node.tokens["admin"], "GET", "").json["tokens"]
    assert "unclear" not in [each["name"] for each in listed]
