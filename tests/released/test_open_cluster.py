"""An open cluster of the previous release is upgraded and then secured, as the manual says.

Its nodes run in network namespaces, since nothing changes on loopback. No request may fail.
"""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

import pytest

from dengine import Client
from dengine._security.ca import CertSpec, write_certificates
from dengine.errors import AccessError
from tests.campaigns.chaos.ground import missing
from tests.campaigns.chaos.net import Network
from tests.campaigns.chaos.nodes import HEALTH, HTTP, RAFT, Node
from tests.released.versions import OLD, PREVIOUS, THIS, output
from tests.support.cluster import ROOT, eventually, shipped_with
from tests.support.load import Load

TRUSTED = {"DENGINE__ACCESS__TRUSTED_NETWORK": "true"}
WAIT_S = 30.0


@pytest.mark.released(PREVIOUS)
@pytest.mark.needs(missing())
@pytest.mark.timeout(300)
def test_open_cluster_is_upgraded_and_secured_under_load(tmp_path: Path) -> None:
    unshare = ["unshare", "--net", "--mount", "--propagation", "private"]
    done = subprocess.run(
        [*unshare, sys.executable, "-m", "tests.released.test_open_cluster", tmp_path],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        text=True,
        capture_output=True,
        timeout=280,
    )
    logs = "".join(path.read_text()[-2000:] for path in tmp_path.glob("n*/log"))
    assert done.returncode == 0, done.stderr + logs


def main(root: Path) -> None:
    with ExitStack() as stack:
        network = stack.enter_context(closing(Network(1, 3)))
        nodes = [
            Node(i, network.address(i), HTTP, HEALTH, RAFT, root / f"n{i}", network, tree=OLD)
            for i in (1, 2, 3)
        ]
        for node in nodes:
            configure(node, nodes)
            node.start(**TRUSTED)
            stack.callback(lambda node=node: node.process and node.kill())
        for node in nodes:
            wait_until_ready(node)
        addresses = ",".join(f"{node.host}:{HTTP}" for node in nodes)
        with load(Client(addresses, WAIT_S)) as progress:
            upgrade(nodes, progress)
            token = enable_tls(nodes, root, progress)
        with load(Client(addresses, WAIT_S, token=token, ca=root / "ca.crt")) as progress:
            for node in nodes:
                restart(node, root / "ca.crt", **tls(node, root), DENGINE__ACCESS__REQUIRED="true")
                progress()
        with Client(addresses, ca=root / "ca.crt") as stranger, pytest.raises(AccessError):
            stranger.get("count")


def upgrade(nodes: list[Node], progress: Callable[[], None]) -> None:
    for node in nodes:
        progress()
        node.tree = THIS
        restart(node, **TRUSTED)


def enable_tls(nodes: list[Node], root: Path, progress: Callable[[], None]) -> str:
    """Restart the nodes with `tls.mixed`, and return a new token."""
    write_certificates(root, [CertSpec(f"n{node.id}", (node.host,)) for node in nodes], 30)
    for node in nodes:
        restart(node, **tls(node, root), **TRUSTED, DENGINE__TLS__MIXED="true")
        progress()
    health = ",".join(f"{node.host}:{HEALTH}" for node in nodes)
    command = ["token", "new", "ops", "--admin", "--health", health, "--ca", root / "ca.crt"]
    return output(THIS, "-m", "dengine", *command).strip()


def configure(node: Node, nodes: list[Node]) -> None:
    node.directory.mkdir()
    settings = {
        "cluster.node_id": node.id,
        "cluster.listen_address": f"0.0.0.0:{RAFT}",
        "cluster.initial_cluster": [{"id": n.id, "address": f"{n.host}:{RAFT}"} for n in nodes],
        "cluster.db_root_dir": str(node.directory / "db"),
        "http": {"host": "0.0.0.0", "port": HTTP, "health_port": HEALTH},
    }
    (node.directory / "node.toml").write_text(shipped_with(settings))


def tls(node: Node, root: Path) -> dict[str, str]:
    files = {"CERTIFICATE": f"n{node.id}.crt", "KEY": f"n{node.id}.key", "AUTHORITY": "ca.crt"}
    return {f"DENGINE__TLS__{key}": str(root / name) for key, name in files.items()}


def restart(node: Node, ca: Path | None = None, /, **environment: str) -> None:
    node.stop()
    node.start(**environment)
    wait_until_ready(node, ca)


def wait_until_ready(node: Node, ca: Path | None = None) -> None:
    def is_ready() -> bool:
        connection = (
            HTTPSConnection(node.host, HEALTH, context=ssl.create_default_context(cafile=ca))
            if ca
            else HTTPConnection(node.host, HEALTH)
        )
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("GET", "/ready")
            return connection.getresponse().status == 200
        return False

    eventually(f"node {node.id} is ready", is_ready, WAIT_S)


@contextmanager
def load(client: Client) -> Iterator[Callable[[], None]]:
    """Keep writing and reading a key. Yield a function that waits for further writes."""

    def write(n: int) -> None:
        client.put("count", str(n))
        assert client.get("count") == b"%d" % n

    with client, Load(write) as writer:
        yield writer.wait_for_progress


if __name__ == "__main__":
    main(Path(sys.argv[1]))
