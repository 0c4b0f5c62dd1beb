"""The `db` fixture: an empty store with the state machine "bank", for each class and transport."""

from contextlib import ExitStack, contextmanager
from functools import cache

import pytest

import dengine
from dengine._security.ca import CertSpec, write_certificates
from tests.contract import lagging as lagging_clients
from tests.contract.bank import Bank
from tests.contract.blocking import Blocking, loop_in_thread, run
from tests.support.cluster import Cluster, request
from tests.support.proxies import proxy_process
from tests.support.requirements import needs_program

MACHINES = {"machines": {"bank": "tests.contract.bank:Bank"}}
VARIANTS = [
    "Store",
    "Engine",
    "Store-shared",
    "Engine-shared",
    *(
        f"{kind}-{transport}"
        for transport in ("plain", "secure", "nginx", "lagging")
        for kind in ("Client", "AsyncClient")
    ),
]


@pytest.fixture(scope="package")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("plain"), 3, settings=MACHINES) as nodes:
        yield nodes


@pytest.fixture(scope="package")
def plain(cluster):
    """Client arguments for a follower, which forwards every write."""
    follower = next(node for node in cluster.nodes.values() if node.id != cluster.wait_leader())
    return {"endpoints": f"http://127.0.0.1:{follower.http}"}


@pytest.fixture(scope="package")
def lagging(tmp_path_factory):
    """Arguments for the clients of lagging.py."""
    settings = {**MACHINES, "raft.read_consistency.default_policy": "EventualRead"}
    with Cluster(tmp_path_factory.mktemp("lagging"), 3, settings=settings) as cluster:
        leader, _, follower = sorted(cluster.nodes, key=cluster.wait_leader().__ne__)
        yield {
            "leader": f"127.0.0.1:{cluster.nodes[leader].http}",
            "follower": f"127.0.0.1:{cluster.nodes[follower].http}",
        }


@pytest.fixture(scope="package")
def nginx(cluster, tmp_path_factory):
    nodes = cluster.nodes.values()
    ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
    with proxy_process("nginx", ports, tmp_path_factory.mktemp("nginx")) as (front, _):
        yield {"endpoints": f"http://127.0.0.1:{front}"}


@pytest.fixture(scope="package")
def secure(tmp_path_factory):
    """Client arguments for a node with TLS, with a token that lacks the admin permission."""
    directory = tmp_path_factory.mktemp("secure")
    write_certificates(directory / "certs", [CertSpec("n1", ("127.0.0.1",))], 30)
    nodes = Cluster(directory, 1, settings=MACHINES)
    nodes.encrypt(directory / "certs", access__required=True)
    with nodes:
        node = nodes.nodes[1]
        admin = {"Authorization": f"Bearer {(node.data / 'admin.token').read_text().strip()}"}
        created = request(
            node.health,
            "PUT",
            "/admin/tokens/app",
            b'{"rights": ["read", "write", "watch"]}',
            admin,
        )
        yield {
            "endpoints": f"https://127.0.0.1:{node.http}",
            "token": created.json["token"],
            "ca": directory / "certs" / "ca.crt",
        }


@contextmanager
def opened(variant, request, directory):
    kind, _, transport = variant.partition("-")
    login = request.getfixturevalue(transport) if "Client" in kind else {}
    embedded = {"shared": True, **MACHINES} if transport else {"machines": {"bank": Bank()}}
    clients = lagging_clients if transport == "lagging" else dengine
    with ExitStack() as stack:
        if kind == "Store":
            yield stack.enter_context(dengine.open(directory, strategy="MemFirst", **embedded))
        elif kind == "Client":
            yield stack.enter_context(clients.Client(**login, timeout=20))
        else:
            loop = stack.enter_context(loop_in_thread())
            inner = (
                clients.AsyncClient(**login, timeout=20)
                if login
                else dengine.Engine.open(directory, **embedded)
            )
            stack.enter_context(Blocking(inner, loop))
            if not login:
                run(loop, inner.wait_leader, 20)
            yield Blocking(inner, loop)


@pytest.fixture(scope="package")
def served(request, tmp_path_factory):
    """Return the directory of a shared variant. Its helper process runs for the whole package."""

    @cache
    def directory_of(variant):
        directory = tmp_path_factory.mktemp("shared") / "data"
        stack.enter_context(opened(variant, request, directory))
        return directory

    with ExitStack() as stack:
        yield directory_of


@pytest.fixture(
    params=[
        pytest.param(each, marks=[needs_program("nginx")] * ("nginx" in each)) for each in VARIANTS
    ]
)
def db(request, tmp_path, served):
    directory = served(request.param) if request.param.endswith("shared") else tmp_path / "data"
    with opened(request.param, request, directory) as found:
        found.delete_range(start=b"\0")
        yield found
