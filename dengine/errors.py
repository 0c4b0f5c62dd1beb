"""What dengine raises. Each message says what happened, what it means for the data, and what to do.

    Error
    ├── ConfigError           a configuration is wrong: file, key, value, fix; nothing was opened
    ├── RequestError          this request was refused; the node and all other data are untouched
    │   ├── ArgumentError     an argument is out of range; a ValueError, too
    │   │   └── RevisionError    a revision is; an OverflowError, too
    │   ├── TooLargeError     a key or value is over its limit
    │   │   └── BatchFullError   a batch takes no more: write it, and begin another
    │   ├── NoSpaceError      the disk is full: make room, no restart is needed
    │   ├── ConflictError     a compare failed; `revision` is the key's, 0 where it does not exist
    │   ├── LeaseLostError    a lease has ended, and with it what it held: a key, a lock, the lead
    │   ├── AccessError       whoever asked is not known, or has not the right
    │   ├── Refused           a state machine refused a command, for a reason of its own
    │   └── CompactedError    a watch missed changes; `revision`: nothing after it is missing
    ├── UnavailableError      no leader was reached before the deadline
    │   ├── NotProposedError  a write reached no leader: nothing was changed, safe to repeat
    │   │   └── OverloadedError  the node had too much to do: the same, a little later
    │   │       └── NoMemoryError   its process has no memory left; a MemoryError, too
    │   └── OutcomeUnknownError  a write may or may not be applied: read before repeating it
    ├── ClosedError           the node or store was closed, by its owner or a fatal error
    │   └── ForkedError       used in a child of the process that opened it
    └── FatalError            the node has stopped; every later call raises this again
        ├── StorageError      the disk failed a call: nothing acknowledged depends on what failed
        │   ├── LockedError   another process has the directory open
        │   ├── FormatError   a file of a newer format, another node or another cluster
        │   └── CorruptionError  bytes that a completed sync proved are not what was written
        ├── OutOfMemoryError  its data needs more memory than its process may have
        ├── RemovedError      the node was removed from its cluster: its directory counts no more
        └── InvariantError    dengine found itself in a state that must not be: please report it
"""
from typing import Self

CLOSED = "the engine is closed: nothing was changed; open it again"


class Error(Exception):
    """Base of all errors of dengine."""

    outcome = ""  # the row of the table in dengine/_model/outcomes.py that it comes from, if from any

    def again(self) -> Self:
        """A copy to raise: one exception that is raised often would keep the frames of all."""
        copy = type(self)(*self.args)
        copy.outcome = self.outcome
        copy.__cause__ = self.__cause__
        return copy


class ConfigError(Error):
    """A configuration is unknown, contradictory or does not fit the data directory."""


class RequestError(Error):
    """This request was refused; nothing was changed."""


class ArgumentError(RequestError, ValueError):
    """An argument has a value that no request can have."""


class RevisionError(ArgumentError, OverflowError):
    """A revision is out of range."""


class TooLargeError(RequestError):
    """A key or value is over its limit."""


class BatchFullError(TooLargeError):
    """The batch has as much as one write takes. What it has stays in it."""


class NoSpaceError(RequestError):
    """The disks of a majority (of a node alone: its own) are full. Writes are taken again as soon
    as there is room."""


class ConflictError(RequestError):
    """A compare failed; nothing was changed. `revision` is the key's, 0 where it does not exist."""

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision


class LeaseLostError(RequestError):
    """The lease has ended, and with it the keys, the lock or the lead that hung on it."""


class AccessError(RequestError):
    """The nodes do not know whoever asked, or he has not the right: see `dengine token`."""


class Refused(RequestError):
    """Raised by a command of a state machine: its caller gets it, and nothing was changed."""


class CompactedError(RequestError):
    """Changes that a watch has not seen are not kept any more. `revision` is the oldest one after
    which nothing is missing: `since=error.revision` goes on from there."""

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision


class UnavailableError(Error):
    """No leader was reached before the deadline."""


class NotProposedError(UnavailableError):
    """The write reached no leader before its deadline: nothing was changed, safe to repeat."""


class OverloadedError(NotProposedError):
    """The node has as much to do as its limits let it take: nothing was changed."""


class NoMemoryError(OverloadedError, MemoryError):
    """This process has no memory left for more data: nothing was changed, reads and deletes go on.
    """


class OutcomeUnknownError(UnavailableError):
    """The write was sent to a leader but not confirmed before its deadline: it may be applied."""


class ClosedError(Error):
    """The node or store is closed."""


class ForkedError(ClosedError):
    """Used in a child process of the one that opened it; open it again in the child."""


class FatalError(Error):
    """The node has stopped; every later call raises this again."""


class StorageError(FatalError):
    """The disk failed a call. Nothing was acknowledged that depends on what failed."""


class LockedError(StorageError):
    """Another process has the data directory open; or this one, if `here`."""

    def __init__(self, message: str, here: bool = False) -> None:
        super().__init__(message)
        self.here = here


class FormatError(StorageError):
    """A file of a newer format, another node or another cluster."""


class CorruptionError(StorageError):
    """Bytes that a completed sync proved are not what was written."""


class OutOfMemoryError(FatalError, MemoryError):
    """The process has no memory for what its node has to hold. Nothing acknowledged is lost."""


class RemovedError(FatalError):
    """The node was removed from its cluster, or replaced: what it holds counts nowhere any more."""


class InvariantError(FatalError):
    """dengine found itself in a state that must not be. Please report it with the log."""


# ------------------------------------------------------------------------------ their words
def out_of_memory() -> OutOfMemoryError:
    """For a node whose data, as its log or its snapshot has it, needs more memory than there is."""
    return OutOfMemoryError(
        "this process has no memory left for the data of its node, which stops: what was "
        "acknowledged is on the disk; let the process have more memory (ulimit -v, the limit of "
        "its container) and open it again")


def forked(what: str) -> ForkedError:
    """For a store or an engine that is used in a child of the process that opened it."""
    return ForkedError(f"the {what} was opened in the parent of this process: nothing was changed; "
                       "processes that share data, such as the workers of a web server, need a "
                       "Client of `dengine serve`")


def without_machines(directory: str) -> FormatError:
    """For a program that opens data of state machines, and has none."""
    return FormatError(f"{directory} has data of state machines, and this program has none: nothing"
                       " was changed; start it with the program that has the machines of its "
                       "cluster")
