"""Locks and state machines in a cluster mixed with a release, before and after the upgrade."""

import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from dengine import Client, Refused, errors
from tests.machines import ledger
from tests.released import versions
from tests.support.cluster import eventually, request

SOON_S = 20
COUNTS = """
import sys, dengine
client = dengine.Client(sys.argv[1], timeout=20)
for _ in range(30):
    with client.lock("counter"):
        client.put("n", str(int(client.get("n", b"0", consistency="linearizable")) + 1))
"""


@pytest.fixture(params=versions.releases(since=2))
def old(request):
    return versions.RELEASED[request.param]


@pytest.fixture
def cluster(tmp_path, old):
    mixed = versions.Mixed(
        tmp_path,
        {1: old, 2: versions.THIS, 3: old},
        settings={"machines": {"ledger": "ledger:Ledger"}},
    )
    for node in mixed.nodes.values():
        shutil.copy(ledger.__file__, node.directory)
    with mixed:
        yield mixed


def url(cluster, i):
    return f"127.0.0.1:{cluster.nodes[i].http}"


def upgrade(cluster):
    for i in (1, 3):
        cluster.terminate(i)
        cluster.trees[i] = versions.THIS
        cluster.restart(i)
    eventually(
        "the cluster version is raised",
        lambda: (
            request(cluster.nodes[cluster.wait_leader()].health, "POST", "/admin/upgrade").status
            == 200
        ),
        SOON_S,
    )


def test_old_and_new_clients_exclude_each_other(cluster, old):
    def count(tree, node):
        subprocess.run(
            [sys.executable, "-c", COUNTS, url(cluster, node)],
            cwd=tree,
            check=True,
            env=versions.environment(tree),
            timeout=60,
        )

    def all_count():
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(count, [old, old, versions.THIS, versions.THIS], [1, 2, 1, 2]))

    with Client(url(cluster, 2), timeout=SOON_S) as client:
        all_count()
        if versions.LEVELS[old.name] < 3:  # ordinary writes can still break a lock
            with (
                pytest.raises(errors.LeaseLostError, match="its key was deleted"),
                client.lock("reports", ttl=3) as lock,
            ):
                lock.wait_lost(client.delete_range("reports/") * SOON_S)
        upgrade(cluster)
        all_count()
        assert client.get("n", consistency="linearizable") == b"240"


def test_state_machine_agrees_across_versions_and_after_the_upgrade(cluster, old):
    def use(node):
        with Client(url(cluster, node), timeout=SOON_S) as client:
            calls = client.machine("ledger")
            calls.pay_in("ann", 5)
            with pytest.raises(errors.RequestError, match="ZeroDivisionError"):
                calls.fail(0)
            with pytest.raises(Refused):
                calls.transfer("bob", "ann", 1)
            return calls.total(consistency="linearizable")[0]

    assert [use(node) for node in (1, 2, 3)] == [5, 10, 15]
    if versions.LEVELS[old.name] < 3:  # failed commands are not recorded yet
        eventually(
            "the new node warns",
            lambda: "run `dengine upgrade`" in cluster.nodes[2].log.read_text(),
            SOON_S,
        )
    upgrade(cluster)
    assert [use(node) for node in (1, 2, 3)] == [20, 25, 30]
    assert not [node for node in cluster.nodes.values() if "differ" in node.log.read_text()]
