"""Locks and state machines beside the previous release, before and after the nodes' upgrade."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from dengine import Client, Refused, errors
from tests.machines import ledger
from tests.released.versions import OLD, PREVIOUS, THIS, Mixed, output

pytestmark = pytest.mark.released(PREVIOUS)
SOON_S = 20
COUNTS = """
import sys, dengine
client = dengine.Client(sys.argv[1], timeout=20)
for _ in range(30):
    with client.lock("counter"):
        client.put("n", str(int(client.get("n", b"0", consistency="linearizable")) + 1))
"""


@pytest.fixture
def cluster(tmp_path):
    mixed = Mixed(
        tmp_path,
        {1: OLD, 2: THIS, 3: OLD},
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
        cluster.trees[i] = THIS
        cluster.restart(i)
    cluster.wait_leader()


def test_old_and_new_clients_exclude_each_other(cluster):
    def count(tree, node):
        output(tree, "-c", COUNTS, url(cluster, node))

    def all_count():
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(count, [OLD, OLD, THIS, THIS], [1, 2, 1, 2]))

    with Client(url(cluster, 2), timeout=SOON_S) as client:
        all_count()
        upgrade(cluster)
        all_count()
        assert client.get("n", consistency="linearizable") == b"240"


def test_state_machine_agrees_across_versions_and_after_the_upgrade(cluster):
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
    upgrade(cluster)
    assert [use(node) for node in (1, 2, 3)] == [20, 25, 30]
    assert not [node for node in cluster.nodes.values() if "differ" in node.log.read_text()]
