"""What callers and the operator see while the table of idempotency results is full."""

import itertools
import subprocess
import sys

import pytest

from dengine import Client, errors
from dengine._api import locks
from tests.support.cluster import Cluster, request
from tests.support.proxies import proxies, proxy

ROOM = 20


class Small(Cluster):
    prelude = (
        "import dengine._node.datadir as m; m.Setup = lambda Setup=m.Setup, **fields: "
        f"Setup(**fields | {{'idempotency_bytes': {ROOM} * 80}})"
    )


def fill(port):
    for i in itertools.count():
        if request(port, "PUT", "/kv/k", b"v", {"Idempotency-Key": f"key-{i}"}).status != 200:
            return
        assert i < ROOM


@pytest.mark.long
def test_locks_are_released_and_the_operator_is_told(tmp_path):
    with Small(tmp_path) as cluster:
        leader = cluster.nodes[cluster.wait_leader()]
        follower = next(node for node in cluster.nodes.values() if node is not leader)
        lease = request(leader.http, "POST", "/leases", b'{"ttl": 60}').json["id"]
        with Client(f"127.0.0.1:{follower.http}", timeout=1) as client:
            with client.lock("job", ttl=60):
                fill(follower.http)
                with pytest.raises(errors.NotProposedError, match="Idempotency-Keys is full"):
                    client.put("k", "w")
                waiter = b'{"lease": %d}' % lease
                assert request(follower.http, "POST", "/locks/job", waiter).status == 409
            assert request(follower.http, "POST", "/locks/job", waiter).status == 200
            keyed = {"Idempotency-Key": "from-a-proxy"}
            assert request(follower.http, "DELETE", f"/leases/{lease}", None, keyed).json["ended"]
            assert client.count("job/") == 0
        ready = request(follower.health, "GET", "/ready")
        assert (ready.status, ready.json["idempotency_full"]) == (200, True)
        metrics = cluster.metrics(cluster.wait_leader())
        assert metrics["idempotency_bytes"] == metrics["idempotency_limit_bytes"] == ROOM * 80
        command = [sys.executable, "-m", "dengine", "status", f"--health=127.0.0.1:{leader.health}"]
        assert (
            b"idempotency full" in subprocess.run(command, capture_output=True, check=False).stdout
        )
        assert leader.log.read_text().count("raise limits.idempotency_bytes") == 1


@proxies
def test_job_outlasts_a_full_table(tmp_path, name, monkeypatch):
    """`lead` campaigns again, as after an outage."""
    with Small(tmp_path) as cluster:
        nodes = cluster.nodes.values()
        ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
        with proxy(name, ports, tmp_path) as front, Client(f"127.0.0.1:{front}", timeout=1) as db:

            def job():
                fill(ports[0])
                db.put("k", "w")

            async def stop_second_campaign(lock):
                if lock._abandoned:
                    raise InterruptedError

            monkeypatch.setattr(locks.Lock, "_revoke_abandoned", stop_second_campaign)
            with pytest.raises(InterruptedError):
                db.lead("job", job)
            assert (db.get("k"), db.count("job/")) == (b"v", 0)
