"""Opens the core of one node from its data directory."""
from dengine._core.node.driver import Turn

def open_turn(directory: bytes, has_meta: bool, names: list[str], snapshots: list[str],
              setup: object) -> Turn:
    """Recover the node in `directory` and return its driver. The workers are not started."""

def what_is_left(directory: bytes, names: list[str], snapshots: list[str],
                 setup: object) -> int:
    """Return the last index that a start with `setup.repair` would keep. Changes no entries."""
