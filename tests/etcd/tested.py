"""Starts the dengine gateway under test. The rest of the comparison is server-agnostic."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster import Cluster, free_ports


@contextmanager
def gateway() -> Iterator[int]:
    """Start a node with an empty store and yield its etcd port."""
    (port,) = free_ports(1)
    with (
        tempfile.TemporaryDirectory(prefix="dengine-gateway-") as directory,
        Cluster(Path(directory), 1, settings={"etcd.port": port}),
    ):
        yield port
