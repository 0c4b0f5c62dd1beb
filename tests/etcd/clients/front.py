"""Runs HAProxy in front of a store, for clients that accept only one address.

Connections go to the first node that is listening; a node without a leader holds requests until
there is one. A single node needs no proxy.
"""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.etcd.clients.store import Store
from tests.support.cluster import eventually, free_ports, request

CONFIG = """\
defaults
    mode tcp
    timeout connect 1s
    timeout client 10m
    timeout server 10m
    retries 3
    option redispatch 1
listen store
    bind 127.0.0.1:{front}
    balance first
    default-server check inter 200ms fall 1 rise 1 on-marked-down shutdown-sessions
"""


@contextmanager
def one_port(store: Store, folder: Path) -> Iterator[int]:
    """Yield a single port that reaches the whole store."""
    if len(store.urls) == 1:
        yield store.port(1)
        return
    binary = shutil.which("haproxy", path="/usr/sbin:/usr/bin:/usr/local/sbin")
    assert binary is not None, "haproxy is not installed (apt install haproxy)"
    (front,) = free_ports(1)
    config = folder / "haproxy.cfg"
    config.write_text(
        CONFIG.format(front=front)
        + "".join(f"    server n{i} 127.0.0.1:{store.port(i)}\n" for i in store.urls)
    )
    with (folder / "haproxy.log").open("ab") as log:
        process = subprocess.Popen([binary, "-db", "-f", str(config)], stdout=log, stderr=log)
    try:
        eventually("HAProxy is up", lambda: request(front, "GET", "/version").status == 200, 5.0)
        yield front
    finally:
        process.terminate()
        process.wait()
