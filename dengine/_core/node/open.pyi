"""Opens the core of one node from its directory."""
from dengine._core.node.driver import Turn

def open_turn(directory: bytes, has_meta: bool, names: list[str], snapshots: list[str],
              setup: object) -> Turn:
    """The core of the node in `directory`, recovered; its workers are not started yet."""

def what_is_left(directory: bytes, names: list[str], snapshots: list[str],
                 setup: object) -> int:
    """The last entry that a start with `setup.repair` would go on from. It changes no entry."""
