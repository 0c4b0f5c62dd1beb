"""Opens the core of one node from its data directory."""
from dengine._core.node.driver import Driver

def open_driver(directory: bytes, has_meta: bool, names: list[str], snapshots: list[str],
                setup: object) -> Driver:
    """Recover the node in `directory` and return its driver. The workers are not started."""

def last_intact_index(directory: bytes, names: list[str], snapshots: list[str],
                      setup: object) -> int:
    """Return the last index that a start with `setup.repair` would keep. Changes no entries."""
