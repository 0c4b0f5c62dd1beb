"""A node's life cycle: its data directory, ports, peer connections and diagnostics."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._node import datadir, past, ports, served  # noqa: F401

later.import_on_use(globals())
