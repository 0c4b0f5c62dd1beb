"""The file that tells `connect` to wait for `dengine serve` rather than start a helper.

A helper would create a separate store in a new directory, and cannot run a member of a cluster.
The file therefore counts while the directory has no node, or if it has the ID of the node's
cluster, which the server writes only while it has peers.
"""

from __future__ import annotations

import os
from pathlib import Path

from dengine._model.interrupts import ignoring
from dengine._model.names import SERVED_FILE
from dengine._node.datadir import has_node, read_meta
from dengine._system.directories import make_dirs_durably
from dengine._system.files import Files


def mark_new(directory: str) -> None:
    """Mark the directory unless it has a node. Opening it will report any error."""
    with ignoring(OSError):
        if not has_node(directory):
            make_dirs_durably(os.path.abspath(directory))
            with Files(directory) as files:
                mark(files, "")


def mark(files: Files, cluster: str) -> None:
    with ignoring(OSError), files.opened(SERVED_FILE, os.O_WRONLY | os.O_CREAT) as fd:
        os.ftruncate(fd, os.write(fd, cluster.encode()))


def awaits_server(directory: str) -> bool:
    with ignoring(OSError):
        cluster = Path(directory, SERVED_FILE).read_bytes()
        meta = read_meta(directory)
        return cluster == b"%016x" % meta["cluster"] if meta else not has_node(directory)
    return False
