from enum import IntEnum
from typing import NamedTuple

class Entry(NamedTuple):
    """A key's value, the revision of its last change, and the store's revision at the read."""

    value: bytes
    mod_revision: int
    revision: int

class Change(NamedTuple):
    """A change to one key at one revision.

    `value` is None if the key was deleted. `previous` is the value before the change, or None if
    there was none or the watch did not request it.
    """

    key: bytes
    value: bytes | None
    revision: int
    previous: bytes | None = None

class Event(NamedTuple):
    """The changes to watched keys at one revision, one per key."""

    revision: int
    changes: tuple[Change, ...]

class Status(IntEnum):
    """The result of a request. dengine/_model/outcomes.py describes each value."""

    OK = ...

class Waiter: ...
class Link: ...

class Work:
    """An incremental task that runs in a background thread."""

    index: int
    size: int
    complete: bool
    def step(self) -> bool:
        """Do the next unit of work. Return False when finished; raise on failure."""
    def close(self) -> None: ...
