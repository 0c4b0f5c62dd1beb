"""Enables TLS and tokens on a running cluster, node by node, while clients read and write.

    python -m tests.campaigns.operations.closing [--writers 8] [--revoked 20]

No request may fail or be lost. The campaign then revokes tokens and measures how long each node
keeps accepting them. The exit status is 1 if a request failed or a node took longer than a second.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from dengine import Client, errors
from dengine._security.ca import CertSpec, write_certificates
from tests.support.cluster import CONTEXTS, Cluster, request
from tests.support.results import print_result

REST_S = 1.0  # duration of steady load between steps
SOON_S = 1.0  # a revoked token must be rejected within this time
HOST = "127.0.0.1"


class Load:
    """Threads that write a new key, increment a counter and read the key back, with one login."""

    def __init__(self, cluster: Cluster, writers: int) -> None:
        self.cluster = cluster
        self.login: dict[str, Any] = {}
        self.scheme = "http"
        self.over = False
        self.done: Counter[int] = Counter()
        self.failed: Counter[str] = Counter()
        self.threads = [threading.Thread(target=self.run, args=(i,)) for i in range(writers)]

    def client(self) -> Client:
        return Client(
            [f"{self.scheme}://{HOST}:{node.http}" for node in self.cluster.nodes.values()],
            **self.login,
        )

    def run(self, number: int) -> None:
        login, client = self.login, self.client()
        while not self.over:
            if login is not self.login:
                client.close()
                login, client = self.login, self.client()
            key = f"app/{number}/{self.done[number]}"
            try:
                client.put(key, key)
                client.add("app/count")
                if client.get(key) != key.encode():
                    self.failed["a stale read"] += 1
                self.done[number] += 1
            except errors.Error as error:
                self.failed[f"{type(error).__name__}: {error}"[:300]] += 1
        client.close()


def roll(cluster: Cluster) -> None:
    """Restart each node with its new configuration, and only then use TLS to reach it."""
    contexts = {
        node.id: {port: CONTEXTS.pop(port) for port in (node.http, node.health) if port in CONTEXTS}
        for node in cluster.nodes.values()
    }
    for i in cluster.nodes:
        assert cluster.terminate(i) == 0
        CONTEXTS.update(contexts[i])
        cluster.start(i)
        cluster.wait_caught_up(i)
    time.sleep(REST_S)


def token_request(
    port: int, method: str, name: str, token: str = "", body: bytes | None = None
) -> Any:
    response = request(
        port,
        method,
        f"/admin/tokens/{name}",
        body,
        {"Authorization": f"Bearer {token}"} if token else {},
    )
    assert response.status == 200, response
    return response.json


def refused_after(port: int, token: str, begun: threading.Event) -> float:
    """Return the seconds from the token's revocation until the node rejects it."""
    begun.wait()
    since = time.monotonic()
    while (
        request(port, "GET", "/kv/app%2Fcount", headers={"Authorization": f"Bearer {token}"}).status
        != 401
    ):
        if time.monotonic() > since + 10 * SOON_S:
            break
    return time.monotonic() - since


def campaign(root: Path, writers: int, revoked: int) -> dict[str, Any]:
    write_certificates(root / "certs", [CertSpec(f"n{i}", (HOST,)) for i in (1, 2, 3)], 30)
    took: list[float] = []
    with Cluster(root / "nodes") as cluster:
        load = Load(cluster, writers)
        for thread in load.threads:
            thread.start()
        try:
            time.sleep(REST_S)
            cluster.encrypt(root / "certs", mixed=True)
            roll(cluster)
            health = cluster.nodes[1].health
            admin = token_request(health, "PUT", "admin", body=b'{"rights": ["admin"]}')["token"]
            web = token_request(
                health, "PUT", "web", body=b'{"rights": ["read", "write"], "prefixes": ["app/"]}'
            )["token"]
            load.scheme, load.login = "https", {"ca": root / "certs" / "ca.crt", "token": web}
            time.sleep(REST_S)
            cluster.encrypt(root / "certs", access__required=True)
            roll(cluster)
            for number in range(revoked):
                name = f"t{number}"
                token = token_request(health, "PUT", name, admin, b'{"rights": ["read"]}')["token"]
                deleted = threading.Event()
                with ThreadPoolExecutor(3) as pool:
                    waits = [
                        pool.submit(refused_after, node.http, token, deleted)
                        for node in cluster.nodes.values()
                    ]
                    token_request(health, "DELETE", name, admin)
                    deleted.set()
                    took += [each.result() for each in waits]
        finally:
            load.over = True
            for thread in load.threads:
                thread.join()
        with load.client() as client:
            count = int(client.get("app/count") or 0)
            kept = client.count("app/") - 1
        for node in cluster.nodes.values():
            for port in (node.http, node.health):
                CONTEXTS.pop(port, None)
    writes = sum(load.done.values())
    violations = [f"{n} requests failed with {what}" for what, n in load.failed.items()]
    if (count, kept) != (writes, writes):
        violations.append(f"{writes} writes succeeded, but {kept} keys exist and {count} counted")
    violations += [f"a revoked token was accepted for {s:.2f} s" for s in took if s > SOON_S]
    return {
        "requests": 3 * writes,
        "restarts": 6,
        "tokens revoked": revoked,
        "refused within ms": round(max(took, default=0) * 1000),
        "violations": violations,
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.campaigns.operations.closing", description=__doc__.split("\n")[0]
    )
    parser.add_argument("--writers", type=int, default=8)
    parser.add_argument("--revoked", type=int, default=20, help="number of tokens to revoke")
    a = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dengine-closing-") as root:
        result = campaign(Path(root), a.writers, a.revoked)
    return print_result(result)


if __name__ == "__main__":
    sys.exit(main())
