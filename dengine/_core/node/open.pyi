"""Opens the core of one node from its data directory."""

from dengine._core.node.driver import Driver
from dengine._system.files import Files

def open_driver(files: Files, setup: object) -> Driver:
    """Recover the node in an open directory and return its driver. The workers are not started."""

def last_intact_index(files: Files, setup: object) -> int:
    """Return the last index that a start with `setup.repair` would keep. Changes no entries."""
