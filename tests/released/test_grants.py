"""In a mixed cluster, a node of either release applies each grant of a token."""

import random
from contextlib import closing

import pytest

from tests.etcd.clients.gateways import Gateways
from tests.etcd.grpc_client import needs_grpc
from tests.released import versions
from tests.support.limited_tokens import Race, check_every_request

pytestmark = [pytest.mark.released(versions.PREVIOUS), needs_grpc]


class Mixed(Gateways):
    spawn = versions.Mixed.spawn

    def __init__(self, root, old):
        settings = {"access.required": True, "machines": {"n": "examples.ledger:Ledger"}}
        super().__init__(root, 2, settings=settings)
        self.trees = {old: versions.OLD}


@pytest.mark.parametrize("old", [1, 2])
def test_node_applies_the_grants(tmp_path, old):
    with Mixed(tmp_path, old) as cluster, closing(Race(cluster, random.Random(7))) as race:
        check_every_request(race, cluster.nodes[1], [("read", "watch"), ("write",)])
