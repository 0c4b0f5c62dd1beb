"""In a cluster with a node of 0.9, a token with several grants gets no more than those."""

import random
from contextlib import closing

import pytest

from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import needs_grpc
from tests.released import versions
from tests.support.limited_tokens import (
    ALL,
    PLAN,
    Race,
    attempt,
    check_every_request,
    use_new_token,
)

pytestmark = [pytest.mark.released(versions.PREVIOUS), needs_grpc]


class Mixed(Gateways):
    spawn = versions.Mixed.spawn

    def __init__(self, root, old):
        settings = {"access.required": True, "machines": {"n": "examples.ledger:Ledger"}}
        super().__init__(root, 2, settings=settings)
        self.trees = {old: versions.OLD}


def test_old_node_grants_nothing(tmp_path):
    with Mixed(tmp_path, old=1) as cluster, closing(Race(cluster, random.Random(7))) as race:
        use_new_token(race, cluster.nodes[2], ALL)
        for each in PLAN:
            assert attempt(race, *each, outside=False) == (True, False, False), each[0].line


def test_new_node_applies_the_grants(tmp_path):
    with Mixed(tmp_path, old=2) as cluster, closing(Race(cluster, random.Random(7))) as race:
        check_every_request(race, cluster.nodes[1], [("read", "watch"), ("write",)])
