"""The contract tests of fenced writes, on nodes of 0.6 over HTTP and through their socket."""

from contextlib import ExitStack

import pytest

import dengine
from tests.contract import test_fenced_writes as contract
from tests.contract.blocking import Blocking, loop_in_thread
from tests.released import versions


@pytest.mark.parametrize("release", versions.releases(since=5))
def test_fenced_writes_on_an_older_node(tmp_path, release):
    with ExitStack() as stack:
        trees = dict.fromkeys((1, 2, 3), versions.RELEASED[release])
        cluster = stack.enter_context(versions.Mixed(tmp_path, trees))
        node = cluster.nodes[cluster.wait_leader()]
        loop = stack.enter_context(loop_in_thread())
        for target in (f"http://127.0.0.1:{node.http}", node.data):
            for db in (dengine.connect(target), Blocking(dengine.connect_async(target), loop)):
                with db:
                    db.delete_range(start=b"\0")
                    contract.test_results_while_the_lock_is_held(db)
                    contract.test_refusal_after_the_lock_was_lost(db)
                    contract.test_delete_range_stops_at_the_first_commit_after_the_loss(db)
