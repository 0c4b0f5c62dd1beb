from enum import IntEnum

from dengine._model.types import Change as Change
from dengine._model.types import Entry as Entry
from dengine._model.types import Event as Event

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
