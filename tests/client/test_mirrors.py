"""A client's mirror, when its cluster is replaced."""

import shutil

import pytest

import dengine
from tests.cli.invoke import dengine as cli
from tests.support.cluster import Cluster

pytestmark = pytest.mark.long


@pytest.mark.parametrize("is_restored", [True, False])
def test_wait_compares_no_revisions_of_different_stores(tmp_path, is_restored):
    with Cluster(tmp_path, 1) as cluster:
        node = cluster.nodes[1]
        with dengine.Client(f"127.0.0.1:{node.http}", timeout=30) as db, db.mirror("f/") as mirror:
            db.put("f/a", "old")
            cli("backup", f"127.0.0.1:{node.health}", tmp_path / "backup", status=0)
            mirror.wait(db.put("f/a", "new"), 30)
            cluster.kill(1)
            shutil.rmtree(node.data)
            if is_restored:
                cli("restore", tmp_path / "backup", node.data, status=0)
            cluster.start(1)
            mirror.wait(db.put("other", ""), 30)
            assert mirror.get("f/a") == (b"old" if is_restored else None)
