"""A revoked certificate gains nothing in a cluster with a node of the previous release."""

import pytest

from tests.released import versions
from tests.security.test_revocation import READ, Certified

pytestmark = pytest.mark.released(versions.PREVIOUS)
OLD, NEW = 1, 2


class Mixed(Certified):
    spawn = versions.Mixed.spawn

    def __init__(self, root, *clients):
        super().__init__(root, 2, *clients)
        self.trees = {OLD: versions.OLD}


def test_certificate_is_refused_if_a_new_node_created_or_revoked_its_token(tmp_path):
    with Mixed(tmp_path, "a", "b") as cluster:

        def reads(name):
            for i in cluster.nodes:
                cluster.wait_caught_up(i)
            return cluster.read(name, OLD), cluster.read(name, NEW)

        assert cluster.put(OLD, "k", "1").status == 200
        for name, creates, revokes in (("a", OLD, NEW), ("b", NEW, OLD)):
            cluster.token("PUT", name, READ | {"certificate": name}, creates)
            assert reads(name) == (200, 200)
            cluster.token("DELETE", name, i=revokes)
            assert reads(name) == (403, 401)
