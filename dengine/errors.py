"""The exceptions that dengine raises.

Error
├── ConfigError           invalid configuration; nothing was opened
├── RequestError          the request was rejected; nothing was changed
│   ├── ArgumentError     an argument is out of range (also a ValueError)
│   │   └── RevisionError    a revision is out of range (also an OverflowError)
│   ├── DecodeError       a stored value does not fit its type (also a ValueError)
│   ├── TooLargeError     a key or value exceeds its size limit
│   │   └── BatchFullError   the batch is full; commit it and start another
│   ├── NoSpaceError      the disk is full; free some space, no restart is needed
│   ├── ConflictError     a revision check failed
│   ├── LeaseLostError    a lease has ended, along with its keys, lock or leadership
│   ├── AccessError       authentication failed or permission was denied
│   ├── Refused           a state machine rejected a command
│   └── CompactedError    the history that a watch needs has been compacted
├── UnavailableError      no leader was reached before the deadline
│   ├── NotProposedError  the write reached no leader; safe to retry
│   │   └── OverloadedError  the node is overloaded; retry after a delay
│   │       └── NoMemoryError   the node is low on memory (also a MemoryError)
│   └── OutcomeUnknownError  the write may or may not be applied; read before retrying
├── PartialWriteError     a batch was rejected after earlier ones were written
├── ResultError           a command was applied, but its result cannot be returned
├── ClosedError           the node or store was closed, by its owner or by a fatal error
│   └── ForkedError       used in a child of the process that opened it
└── FatalError            the node has stopped; every later call raises the same error
    ├── StorageError      a disk operation failed; acknowledged writes are unaffected
    │   ├── LockedError   another process has the data directory open
    │   ├── FormatError   a file has a newer format or belongs to another node or cluster
    │   └── CorruptionError  data that was synced to disk is corrupt
    ├── OutOfMemoryError  the data does not fit in the memory of the process
    ├── RemovedError      the node was removed from its cluster
    └── InvariantError    an internal invariant was violated; please report it
"""

from typing import Self

CLOSED = "the engine is closed: nothing was changed; open it again"


class Error(Exception):
    """Base class of all dengine exceptions."""

    outcome = ""  # name of the row in dengine/_model/outcomes.py that produced it, if any
    cause = ""  # tells apart errors of one class, like `cause` in an HTTP error; often empty
    advice = ""  # the end of the message, if a caller may replace it with advice of its own
    _is_generic = False  # the message says no more than its row

    def _advise(self, advice: str) -> Self:
        """Append `advice` to the message."""
        self.args = (f"{self}; {advice}", *self.args[1:])
        self.advice = advice
        return self

    def again(self) -> Self:
        """Return a copy to raise. Re-raising one instance would accumulate traceback frames."""
        copy = type(self)(*self.args)
        copy.outcome, copy.cause, copy.advice = self.outcome, self.cause, self.advice
        copy._is_generic = self._is_generic
        copy.__cause__ = self.__cause__
        return copy


class ConfigError(Error):
    """A setting is unknown, invalid, contradictory, or does not match the data directory."""


class RequestError(Error):
    """The request was rejected. Nothing was changed."""


class ArgumentError(RequestError, ValueError):
    """An argument has an invalid value."""


class RevisionError(ArgumentError, OverflowError):
    """A revision is out of range."""


class DecodeError(RequestError, ValueError):
    """A stored value does not fit the type with which it was read.

    `key` is the whole key. The message omits its last part, which may be a secret.
    """

    key = ""


class TooLargeError(RequestError):
    """A key, value or request exceeds its size limit."""


class BatchFullError(TooLargeError):
    """The batch is full. The change was not added, and earlier changes stay in the batch."""


class NoSpaceError(RequestError):
    """The disk is full on a majority of nodes, or on the only node.

    Writes are accepted again as soon as there is free space.
    """


class ConflictError(RequestError):
    """A revision check failed. Nothing was changed.

    `revision` is the key's current revision, or 0 if the key does not exist. `key` is the whole
    key. The message omits its last part, which may be a secret.
    """

    key = b""

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision


class LeaseLostError(RequestError):
    """The lease has expired or was revoked, and its keys, lock or leadership are lost."""


class AccessError(RequestError):
    """Authentication failed, or the caller lacks a permission. See `dengine token`."""


class Refused(RequestError):
    """Raise this in a state machine command to reject it.

    The command is undone, and its caller receives the exception.
    """


class CompactedError(RequestError):
    """Changes that the watch has not delivered yet have been compacted.

    `revision` is the oldest revision from which a watch can resume: `since=error.revision`.
    """

    def __init__(self, message: str, revision: int = 0) -> None:
        super().__init__(message)
        self.revision = revision


class UnavailableError(Error):
    """No leader was reached before the deadline."""


class NotProposedError(UnavailableError):
    """The write reached no leader before its deadline. Nothing was changed; retrying is safe."""


class OverloadedError(NotProposedError):
    """The node has reached its limit of pending requests. Nothing was changed; retry later."""


class NoMemoryError(OverloadedError, MemoryError):
    """The process has no memory for more data. Nothing was changed; reads and deletes work."""


class OutcomeUnknownError(UnavailableError):
    """The write was sent to a leader but not confirmed before its deadline.

    It may be applied, now or later. Retry only a write that is safe to repeat.
    """


class PartialWriteError(Error):
    """A call wrote some of its batches, and then one was rejected. Fix the cause before retrying.

    `count` is the number of keys that stay written or deleted, and `__cause__` is the rejection.
    """

    def __init__(self, message: str, count: int = 0) -> None:
        super().__init__(message)
        self.count = count


class ResultError(Error):
    """A state machine's call succeeded, but its result cannot be returned. Its changes are kept."""

    _plain: bytes | None = None  # the result as MessagePack, if a caller without its class gets it


class ClosedError(Error):
    """The node or store is closed."""


class ForkedError(ClosedError):
    """The object was opened in the parent process. Open it with `shared=True` to use it in both."""


class FatalError(Error):
    """The node has stopped. Every later call raises the same error."""


class StorageError(FatalError):
    """A disk operation failed. No acknowledged write depends on the failed operation."""


class LockedError(StorageError):
    """The data directory is open in another process, or in this one if `here` is true."""

    def __init__(self, message: str, here: bool = False) -> None:
        super().__init__(message)
        self.here = here


class FormatError(StorageError):
    """A file has a newer format, or belongs to another node or another cluster."""


class CorruptionError(StorageError):
    """Data that was synced to disk no longer matches what was written."""


class OutOfMemoryError(FatalError, MemoryError):
    """The node's data does not fit in the process's memory. No acknowledged write is lost."""


class RemovedError(FatalError):
    """The node was removed from its cluster or replaced. Its data directory is obsolete."""


class InvariantError(FatalError):
    """An internal invariant was violated. This is a bug; please report it with the log."""


# ---------------------------------------------------------------------------- shared messages
def without_advice(error: Error) -> str:
    return str(error).removesuffix(f"; {error.advice}")


def out_of_memory() -> OutOfMemoryError:
    """Return the error for a node whose log or snapshot does not fit in memory."""
    return OutOfMemoryError(
        "out of memory: the node's data does not fit in this process, so the node stopped; "
        "acknowledged writes are safe on disk; raise the memory limit (ulimit -v, or the "
        "container's limit) and open it again"
    )


def forked(what: str) -> ForkedError:
    """Return the error for a store or engine that is used in a forked child."""
    return ForkedError(
        f"the {what} was opened in the parent process: nothing was changed; to "
        "share data between processes, such as web server workers, open it with "
        "shared=True"
    )


def read_only() -> RequestError:
    return RequestError(
        "the store was opened with readonly=True, so it has no writes, leases, locks, watches, "
        "snapshots or state machines: nothing was changed; open it with dengine.connect for those"
    )


def without_machines(directory: str) -> FormatError:
    """Return the error for opening state machine data without any state machines."""
    return FormatError(
        f"{directory} contains state machine data, but this program defines none; the data is "
        "intact; open it with the program that defines the cluster's state machines"
    )
