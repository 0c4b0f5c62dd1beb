"""The gateway that is compared with etcd: how one is started. All that is dengine's own is here."""
from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster import Cluster, free_ports


@contextmanager
def gateway() -> Iterator[int]:
    """The port of a node of its own, whose store is empty."""
    port, = free_ports(1)
    with (tempfile.TemporaryDirectory(prefix="dengine-gateway-") as directory,
          Cluster(Path(directory), 1, settings={"etcd.port": port})):
        yield port
