"""A token whose permissions differ by prefix has none of those of one prefix under another."""

import json
import random
from contextlib import closing

import pytest

from tests.cli.invoke import dengine as cli
from tests.etcd.grpc_client import needs_grpc
from tests.security.harness import run_node, token_request
from tests.support.limited_tokens import (
    Race,
    Secured,
    check_every_request,
)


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
