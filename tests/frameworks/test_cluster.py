"""Three machines, each with a node and four gunicorn workers, behind Nginx.

For a longer run: DENGINE_ROUNDS=30 python -m pytest -s tests/frameworks/test_cluster.py
"""

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

import dengine
from tests.frameworks.servers import (
    PAGE,
    WAIT_S,
    Server,
    node_pid,
    running,
    serve,
    wait_for_node_exit,
)
from tests.support.cluster import Answer, Cluster, eventually, free_ports, request
from tests.support.load import Load
from tests.support.requirements import program

pytestmark = pytest.mark.long

ROUNDS = int(os.environ.get("DENGINE_ROUNDS", "1"))
CLIENTS = 6
STEP = 60  # visits between two faults
GUNICORN = "gunicorn --bind 127.0.0.1:PORT --workers 4 --preload --timeout 120"
RECYCLE = "--max-requests 20 --max-requests-jitter 40"
# Nodes restart slowly on a busy machine.
SETTINGS = {"http.request_timeout_ms": 30_000, "http.idempotency_retention_ms": 120_000}
NGINX = """
daemon off; pid nginx.pid; error_log stderr warn;
events {}
http {
    access_log off;
    client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t;
    scgi_temp_path t;
    upstream machines { %s }
    server {
        listen 127.0.0.1:%d;
        add_header Machine $upstream_addr always;
        location / { proxy_pass http://machines; proxy_set_header Host $host;
                     proxy_next_upstream off; }
    }
}
"""


class Call(NamedTuple):
    method: str
    began: float
    ended: float
    response: Answer


class Kill(NamedTuple):
    port: int  # of the worker's server
    began: float
    ended: float

    def explains(self, call: Call) -> bool:
        if call.ended < self.began or self.ended < call.began:
            return False
        if call.response.status == 0:  # Nginx hangs up if a worker dies after its headers
            return True
        return (
            call.response.status == 502
            and call.response.headers["Machine"] == f"127.0.0.1:{self.port}"
        )


@contextmanager
def nginx(servers: list[Server], folder: Path) -> Iterator[int]:
    """Balance requests without retrying any, so that every failure reaches the client."""
    binary = program("nginx")
    (port,) = free_ports(1)
    upstreams = " ".join(f"server 127.0.0.1:{each.port} max_fails=0;" for each in servers)
    (folder / "nginx.conf").write_text(NGINX % (upstreams, port))
    with subprocess.Popen([binary, "-p", folder, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            eventually("Nginx listens", lambda: request(port, "GET", PAGE).status, WAIT_S)
            yield port
        finally:
            process.terminate()


@contextmanager
def load(port: int) -> Iterator[list[Call]]:
    """Count visits and read the count until the end of the block."""
    calls: list[Call] = []

    def visit(_: int) -> None:
        for method in ("POST", "GET"):
            began = time.monotonic()
            response = request(port, method, PAGE, timeout=WAIT_S)
            calls.append(Call(method, began, time.monotonic(), response))

    with Load(*[visit] * CLIENTS):
        yield calls


def wait_for_visits(calls: list[Call]) -> None:
    goal = len(calls) + 2 * STEP
    eventually("more requests complete", lambda: len(calls) >= goal, WAIT_S)


def kill_worker(server: Server) -> Kill:
    def find() -> int | None:
        master = server.process.pid
        children = Path(f"/proc/{master}/task/{master}/children").read_text().split()
        return next((int(pid) for pid in children if running(int(pid))), None)

    began = time.monotonic()
    pid = eventually("a worker", find, WAIT_S)
    assert pid is not None
    with suppress(ProcessLookupError):  # it may just have been recycled
        os.kill(pid, signal.SIGKILL)
    eventually("the worker dies", lambda: not running(pid), WAIT_S)
    return Kill(server.port, began, time.monotonic())


def check(calls: list[Call], kills: list[Kill], total: int) -> None:
    """Only a killed worker fails requests, each visit counts once, and no read is stale."""
    failed = [call for call in calls if call.response.status != 200]
    print(
        f"{len(calls)} requests, {len(kills)} workers killed, {len(failed)} failed, slowest "
        f"{max(call.ended - call.began for call in calls):.1f} s"
    )
    assert [call for call in failed if not any(kill.explains(call) for kill in kills)] == []
    served = [call for call in calls if call.response.status == 200]
    counts = [call.response.json for call in served if call.method == "POST"]
    assert len(set(counts)) == len(counts)
    assert max(counts) <= total <= len(counts) + sum(call.method == "POST" for call in failed)
    later = float("inf")  # the least count of the calls that began after this moment
    moments = [(call.began, False, call.response.json) for call in served]
    moments += [(call.ended, True, call.response.json) for call in served]
    for _, is_end, count in sorted(moments, reverse=True):
        assert not is_end or count <= later
        later = later if is_end else min(later, count)


def run_faults(servers: list[Server], folder: Path, kill_leader: Callable[[], None]) -> None:
    """Kill a worker on each machine and then the leader, under load, and stop the servers."""
    kills: list[Kill] = []
    for server in servers:
        server.wait_ready()
    recycling = [server for server in servers if "--max-requests" in str(server.process.args)]
    with nginx(servers, folder) as port:
        with load(port) as calls:
            for _ in range(ROUNDS):
                wait_for_visits(calls)
                kills += [kill_worker(server) for server in servers]
                wait_for_visits(calls)
                kill_leader()
                wait_for_visits(calls)
            for server in recycling:
                server.wait_for("Autorestarting worker")
        check(calls, kills, request(port, "GET", PAGE, timeout=WAIT_S).json)
    for server in servers:
        server.process.terminate()
    assert [server.process.wait(WAIT_S) for server in servers] == [0, 0, 0]


# A recycled uvicorn worker closes connections that it has accepted but not yet read, whatever the
# application, so recycling is tested with gunicorn's own ASGI worker.
@pytest.mark.parametrize(
    "options",
    [
        f"-k asgi {RECYCLE} fastapi_app:app",
        "-k uvicorn_worker.UvicornWorker fastapi_app:app",
        f"{RECYCLE} flask_app:app",
    ],
    ids=["asgi", "uvicorn", "flask"],
)
def test_workers_embed_the_nodes(options: str, tmp_path: Path) -> None:
    nodes = Cluster(tmp_path, settings=SETTINGS).nodes  # only the configurations are used

    async def find_leader() -> int:
        async with dengine.Engine.open(nodes[1].config, shared=True) as engine:
            return await engine.wait_leader(WAIT_S)

    def kill_leader() -> None:
        directory = nodes[asyncio.run(find_leader())].data
        pid = node_pid(directory)
        with suppress(ProcessLookupError):  # all its workers may just have been recycled
            os.kill(pid, signal.SIGKILL)
        eventually("the workers start a new node", lambda: node_pid(directory) != pid, WAIT_S)

    with ExitStack() as stack:
        servers = [
            stack.enter_context(
                serve(f"{GUNICORN} {options}", node.directory, STORE=str(node.config))
            )
            for node in nodes.values()
        ]
        run_faults(servers, tmp_path, kill_leader)
    for node in nodes.values():
        wait_for_node_exit(node.data)


def test_flask_workers_attach_to_dengine_serve(tmp_path: Path) -> None:
    def kill_leader() -> None:
        leader = cluster.wait_leader(WAIT_S)
        cluster.kill(leader)
        cluster.restart(leader)  # as systemd would

    with Cluster(tmp_path, settings=SETTINGS) as cluster, ExitStack() as stack:
        servers = [
            stack.enter_context(
                serve(f"{GUNICORN} {RECYCLE} flask_app:app", node.directory, STORE=str(node.data))
            )
            for node in cluster.nodes.values()
        ]
        run_faults(servers, tmp_path, kill_leader)
