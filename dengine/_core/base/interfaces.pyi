from enum import IntEnum
from typing import NamedTuple

class Entry(NamedTuple):
    """A key's value, the revision that changed it last, and the store's when it was read."""

    value: bytes
    mod_revision: int
    revision: int

class Change(NamedTuple):
    """One key at one revision. `value` is None if it was deleted. `previous` is the value before;
    None if there was none, or if the watch did not ask for it."""

    key: bytes
    value: bytes | None
    revision: int
    previous: bytes | None = None

class Event(NamedTuple):
    """All that was changed at one revision, as far as it fits the watch: a change for each key."""

    revision: int
    changes: tuple[Change, ...]

class Status(IntEnum):
    """What the core tells of a request; dengine/_model/outcomes.py says what each means."""

    OK = ...

class Waiter: ...
class Link: ...

class Work:
    """What a thread beside the node does step by step."""

    index: int
    size: int
    complete: bool
    def step(self) -> bool:
        """False: it is done. Raises what stopped it."""
    def close(self) -> None: ...
