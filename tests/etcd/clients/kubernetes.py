"""Runs an unmodified kube-apiserver on dengine, while the leader is killed again and again.

    python -m tests.etcd.clients.kubernetes [--seconds 100] [--kill-every 20] [--no-watch-cache]

kube-apiserver must be on the PATH. ConfigMaps are created, updated, listed in pages and deleted,
and two watches must report every acknowledged change once and in order.
"""

from __future__ import annotations

import argparse
import http.client
import json
import ssl
import subprocess
import tempfile
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any
from urllib.parse import quote

from dengine._security.ca import CertSpec, write_certificates
from tests.etcd.clients.gateways import Gateways
from tests.etcd.harness import call
from tests.support.cluster import CONTEXTS, Answer, eventually, free_ports, request

HOST = "127.0.0.1"
HEADERS = {"Authorization": "Bearer test", "Content-Type": "application/json"}
MAPS, SECRETS = (f"/api/v1/namespaces/default/{kind}" for kind in ("configmaps", "secrets"))
KEPT, PAGE = 25, 7  # ConfigMaps that exist at a time, and that one page lists
COMPACTION_S = 15
WITHIN_S = 120.0
Change = tuple[str, str, int]  # the event's type, the object's name and its resource version


@contextmanager
def api_server(root: Path, cluster: Gateways, watch_cache: bool) -> Iterator[int]:
    """Start kube-apiserver, and yield its port once it is ready."""
    (port,) = free_ports(1)
    write_certificates(root / "certs", [CertSpec("api", (HOST,))], 1)
    (root / "tokens.csv").write_text("test,admin,1,system:masters\n")
    CONTEXTS[port] = ssl.create_default_context(cafile=root / "certs/ca.crt")
    options = {
        "etcd-servers": ",".join(cluster.urls.values()),
        "bind-address": HOST,
        "secure-port": port,
        "advertise-address": HOST,
        "endpoint-reconciler-type": "none",
        "tls-cert-file": "certs/api.crt",
        "tls-private-key-file": "certs/api.key",
        "token-auth-file": "tokens.csv",
        "authorization-mode": "RBAC",
        "service-account-key-file": "certs/api.crt",
        "service-account-issuer": f"https://{HOST}",
        "service-account-signing-key-file": "certs/api.key",
        "service-cluster-ip-range": "10.0.0.0/24",
        "watch-cache": watch_cache,
        "etcd-compaction-interval": f"{COMPACTION_S}s",
    }
    with (
        (root / "log").open("wb") as log,
        subprocess.Popen(
            ["kube-apiserver", *(f"--{name}={value}" for name, value in options.items())],
            cwd=root,
            stderr=log,
        ) as process,
    ):

        def is_ready() -> bool:
            assert process.poll() is None, (root / "log").read_text()[-2000:]
            return all(
                send(port, "GET", path).status == 200
                for path in ("/readyz", "/api/v1/namespaces/default")
            )

        try:
            eventually("kube-apiserver is ready", is_ready, WITHIN_S)
            yield port
        finally:
            process.kill()


def send(port: int, method: str, path: str, body: Any = None) -> Answer:
    return request(port, method, path, body and json.dumps(body).encode(), HEADERS, WITHIN_S)


class Workload:
    """Changes ConfigMaps, and records what the watches must report."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.changes: list[Change] = []  # a deletion's version is unknown, and 0 here
        self.versions: dict[str, int] = {}
        self.counts: Counter[str] = Counter()

    def retry(self, method: str, path: str, body: Any = None) -> Answer:
        def attempt() -> Answer | None:
            response = send(self.port, method, path, body)
            failed = response.status in (0, 429) or response.status >= 500
            self.counts["retries"] += failed
            return None if failed else response

        response = eventually(f"{method} {path}", attempt, WITHIN_S)
        assert response is not None
        return response

    def write(self, name: str, value: str) -> None:
        """Create or update. The version makes a retry fail if its first attempt succeeded."""
        version = self.versions.get(name)
        body = {
            "metadata": {"name": name, "resourceVersion": str(version or "")},
            "data": {"value": value},
        }
        response = (
            self.retry("PUT", f"{MAPS}/{name}", body) if version else self.retry("POST", MAPS, body)
        )
        if response.status == 409:
            response = self.retry("GET", f"{MAPS}/{name}")
        assert response.json["data"] == {"value": value}, response.body
        self.versions[name] = int(response.json["metadata"]["resourceVersion"])
        self.changes.append(("MODIFIED" if version else "ADDED", name, self.versions[name]))

    def delete(self, name: str) -> None:
        assert self.retry("DELETE", f"{MAPS}/{name}").status in (200, 404)
        del self.versions[name]
        self.changes.append(("DELETED", name, 0))

    def list_while_writing(self) -> None:
        """All pages must show the state at the first one."""
        expected, found, token = dict(self.versions), {}, ""
        for page in count():
            listed = self.retry("GET", f"{MAPS}?limit={PAGE}&continue={quote(token)}").json
            found |= {
                each["metadata"]["name"]: int(each["metadata"]["resourceVersion"])
                for each in listed["items"]
            }
            if not (token := listed["metadata"].get("continue")):
                break
            self.write(max(self.versions), f"page {page} of {len(self.changes)}")
        assert found == expected
        self.counts["paged lists"] += 1

    def largest_secret(self) -> None:
        secret = {"metadata": {"name": "big"}, "data": {"v": b64encode(bytes(1 << 20)).decode()}}
        assert self.retry("POST", SECRETS, secret).status in (201, 409)
        assert self.retry("GET", f"{SECRETS}/big").json["data"] == secret["data"]
        assert self.retry("DELETE", f"{SECRETS}/big").status in (200, 404)
        self.counts["Secrets of 1 MiB"] += 1

    def run(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        for number in count():
            for value in ("created", "updated"):
                self.write(f"m{number:06}", value * 300)
            if len(self.versions) > KEPT:
                self.delete(min(self.versions))
            if number % 10 == 0:
                self.list_while_writing()
            if number % 100 == 0:
                self.largest_secret()
            if time.monotonic() > end:
                break
        self.write("end", "")


def watch(port: int, version: int) -> tuple[list[Change], int]:
    """Return the changes up to the last ConfigMap, and how often the watch had to be resumed."""
    seen: list[Change] = []
    for resumed in range(1000):
        with closing(
            http.client.HTTPSConnection(HOST, port, timeout=WITHIN_S, context=CONTEXTS[port])
        ) as connection:
            connection.request("GET", f"{MAPS}?watch=1&resourceVersion={version}", None, HEADERS)
            for event in map(json.loads, connection.getresponse()):
                if event.get("type", "ERROR") == "ERROR":
                    assert event.get("object", event)["code"] != 410, event  # history is lost
                    break
                kind, metadata = event["type"], event["object"]["metadata"]
                version = int(metadata["resourceVersion"])
                seen.append((kind, metadata["name"], 0 if kind == "DELETED" else version))
                if metadata["name"] == "end":
                    return seen, resumed
    raise AssertionError("the watch keeps failing")


def kill_leaders(cluster: Gateways, every_s: float, stop: Event) -> int:
    """Return the number of kills."""
    start, kills = time.monotonic(), 0
    while not stop.wait(start + (kills + 1) * every_s - time.monotonic()):
        cluster.kill(leader := cluster.wait_leader())
        cluster.wait_leader()
        cluster.restart(leader)
        kills += 1
    return kills


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.etcd.clients.kubernetes",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seconds", type=float, default=100.0)
    parser.add_argument("--kill-every", type=float, default=20.0, metavar="SECONDS")
    parser.add_argument("--watch-cache", action=argparse.BooleanOptionalAction, default=True)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="dengine-kubernetes-") as directory,
        Gateways(Path(directory), 3, "DiskFirst") as cluster,
        ThreadPoolExecutor() as pool,
        api_server(Path(directory), cluster, options.watch_cache) as port,
    ):
        work, stop = Workload(port), Event()
        first = int(work.retry("GET", MAPS).json["metadata"]["resourceVersion"])
        watches = [pool.submit(watch, port, first) for _ in range(2)]
        kills = pool.submit(kill_leaders, cluster, options.kill_every, stop)
        try:
            work.run(options.seconds)
        finally:
            stop.set()
        print(
            f"{kills.result()} leaders killed, {len(work.changes)} changes,",
            ", ".join(f"{n} {what}" for what, n in work.counts.items()),
        )
        for each in watches:
            seen, resumed = each.result()
            assert seen == work.changes, "a watch differs from the acknowledged changes"
            print(f"a watch saw all {len(seen)} changes in order, and was resumed {resumed} times")
        if options.seconds > 3 * COMPACTION_S:
            for gateway in cluster.ports.values():
                assert call(gateway, "kv/range", key="AA==", revision=first).json["code"] == 11
            print(f"kube-apiserver has compacted revision {first} on every node")


if __name__ == "__main__":
    main()
