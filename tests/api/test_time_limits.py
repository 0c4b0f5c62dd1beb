"""A caller's time limit ends our waits, although both raise TimeoutError."""

import pytest

from tests.shared.processes import node_pid, paused
from tests.support.cluster import Cluster
from tests.support.processes import child, finish

pytestmark = pytest.mark.long
LIMITS = {
    "gevent": """
from gevent import monkey; monkey.patch_all()
import gevent
def limit(): gevent.Timeout(0.3, TimeoutError("the job took too long")).start()
""",
    "signal": """
import signal
def handler(signum, frame):
    del signum, frame
    raise TimeoutError("the job took too long")
signal.signal(signal.SIGALRM, handler)
def limit(): signal.setitimer(signal.ITIMER_REAL, 0.3)
""",
}
WAITS = {
    "lock": """
with dengine.connect(url) as db, db.lock("job"), dengine.connect(url) as other:
    check(other.lock("job", timeout=5).__enter__)
""",
    "huey": """
from dengine.contrib.huey import DengineStorage
storage = DengineStorage(url=url, read_timeout=5)
storage.queue_size()
check(storage.reserve)
check(lambda: storage.wait_result("task", 5))
""",
}
CHECK = """
import sys, dengine
url = sys.argv[1]
def check(wait):
    limit()
    try:
        wait()
    except TimeoutError as error:
        assert "took too long" in str(error), error
    else:
        raise AssertionError("the time limit was swallowed")
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), 1) as cluster:
        yield cluster.nodes[cluster.wait_leader()]


def run(limit, wait, url):
    status, _, err = finish(child(LIMITS[limit] + CHECK + wait, url))
    assert status == 0, err


@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("is_client", [False, True], ids=["shared", "client"])
def test_wait_for_a_change(node, limit, wait, is_client):
    run(limit, WAITS[wait], f"http://127.0.0.1:{node.http}" if is_client else node.data)


@pytest.mark.parametrize("limit", LIMITS)
def test_wait_for_a_frozen_node(node, limit):
    wait = "import dengine.store._shared; check(lambda: dengine.connect(url).get('k'))"
    with paused(node_pid(node.data)):
        run(limit, wait, node.data)
        run(limit, wait, f"http://127.0.0.1:{node.http}")
