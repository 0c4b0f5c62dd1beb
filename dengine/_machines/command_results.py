"""Converts the results and exceptions of commands and queries, and caches results for retries."""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple

from dengine._machines.base import Machine
from dengine._machines.method import DECODER, ENCODER, ChangedError, Method, plain
from dengine._model.interrupts import pass_interrupt
from dengine._system.reasons import reason, summary
from dengine._values import offsets
from dengine.errors import Error, OutcomeUnknownError, Refused, RequestError, ResultError

RETENTION_MS = 60_000  # how long a result is kept for retries, at most
MAX_RESULTS = 50_000  # beyond this or the next limit, the oldest results are evicted
MAX_RESULT_BYTES = 16 << 20
MAX_ERROR_CHARS = 1000  # longer exception messages are truncated
MAX_DETAIL_CHARS = 16 << 10  # messages of refusals that were undone are truncated here

ENDS_COROUTINES = StopIteration, StopAsyncIteration

# An encoded outcome is a pair of one of these kinds and the result or the error's message.
SUCCEEDED = ""
REFUSED = "refused"
FAILED = "failed"
# CHANGED occurs only in a correction, together with the message and the result as plain data.
CHANGED = "changed"
DONE = "the command was done"  # begins the message of a FAILED outcome if only its result failed
ARGUMENTS = re.compile(r"^(the command [^\[]+/\d+) \[.*?\](?= failed| was refused)")

# (result, True) or (exception, False). It is a plain tuple, as the compiled loop makes them too.
ResultOrError = tuple[Any, bool]
Entry = tuple[int, bytes]  # a command's timestamp in ms, and its encoded outcome


class Typed(NamedTuple):
    """A command's result that still has to be converted to its annotated return type."""

    method: Method
    value: object


class ResultCache:
    """The results of commands that clients may retry.

    The entries are part of the replicated state. They must be identical on all nodes and in all
    releases, including the text of their error messages.
    """

    def __init__(self) -> None:
        self.entries: OrderedDict[int, Entry] = OrderedDict()  # by command number, oldest first
        self.size = 0  # of the encoded results, in bytes
        # Command number -> (encoded result, this node's full error message). Details are not
        # replicated, so they are valid only while the entry is the one that this node computed.
        self.details: dict[int, tuple[bytes, str]] = {}
        # Command number -> the encoded outcome for its caller, where the entry has lost an offset
        # or another part of the result. Corrections are saved, but not compared between nodes.
        self.corrections: dict[int, bytes] = {}
        # The results that this node's callers wait for, by the command's seed and number. They
        # outlast eviction, and are not replicated. Other threads add and remove seeds.
        self.awaited: dict[int, dict[int, Entry]] = {}

    def load(self, entries: Iterable[tuple[int, Entry]], corrections: dict[int, bytes]) -> None:
        self.corrections = corrections
        self.entries = OrderedDict((number, (at_ms, result)) for number, (at_ms, result) in entries)
        self.size = sum(len(result) for _, result in self.entries.values())

    def add(
        self, number: int, at_ms: int, value: Any, ok: bool, seed: int = 0, detail: str = ""
    ) -> None:
        """Store a command's result, or its exception if not `ok`, and evict old entries."""
        returned, has_returned = value, ok
        if has_returned:
            value, ok = for_caller(returned, True)
        result = encoded(value, ok)
        self.corrections.pop(number, None)
        if has_returned and (
            not ok or (0xFF in result and offsets.may_have_offsets(value, result))
        ):
            self.corrections[number] = correction(value, ok)
            # The entry itself is replicated, so it is encoded as in all earlier releases.
            result = encoded(*for_caller(returned, True, checked=False))
        _, replaced = self.entries.pop(number, (0, b""))
        self.size -= len(replaced)
        self.entries[number] = at_ms, result
        if detail:
            self.details[number] = result, detail[:MAX_DETAIL_CHARS]
        if (awaited := self.awaited.get(seed)) is not None:
            awaited[number] = at_ms, self.corrections.get(number, result)
        self.size += len(result)
        while self.entries:
            oldest_ms, _ = next(iter(self.entries.values()))
            is_full = len(self.entries) > MAX_RESULTS or self.size > MAX_RESULT_BYTES
            if not is_full and oldest_ms >= at_ms - RETENTION_MS:
                break
            oldest, (_, evicted) = self.entries.popitem(last=False)
            self.details.pop(oldest, None)
            self.corrections.pop(oldest, None)
            self.size -= len(evicted)

    def get(self, number: int) -> ResultOrError:
        """Return (a command's result, True) or (its error, False)."""
        entry = self.entries.get(number) or next(
            (each[number] for each in self.awaited.copy().values() if number in each), None
        )
        if entry is None:
            return outcome_unknown("has run, but its result has expired"), False
        result = self.corrections.get(number, entry[1])
        try:
            kind, value = DECODER.decode(result)
        except (TypeError, ValueError, RecursionError) as error:  # e.g. keys that are dataclasses
            return unencodable_result(reason(error)), False
        computed, detail = self.details.get(number, (b"", ""))
        if computed == result:
            kind, value = kind or FAILED, detail
        if kind == SUCCEEDED:
            return value, True
        if kind == CHANGED:
            return changed_result(*value), False
        if kind == FAILED and value.startswith(DONE):
            return ResultError(value), False
        return (Refused if kind == REFUSED else RequestError)(without_arguments(value)), False


def encoded(value: Any, ok: bool) -> bytes:
    kind = SUCCEEDED if ok else REFUSED if isinstance(value, Refused) else FAILED
    try:
        return ENCODER.encode((kind, value if ok else message_of(value)))
    except Exception as error:  # e.g. an integer too large for MessagePack
        return ENCODER.encode((FAILED, message_of(unencodable_result(str(error)))))


def correction(value: Any, ok: bool) -> bytes:
    """Like `encoded`, but with the offsets, or with the plain form of a changed result."""
    if ok:
        return offsets.packed((SUCCEEDED, value))
    if value._plain is None:
        return encoded(value, ok)
    return ENCODER.encode((CHANGED, (message_of(value), value._plain)))


def without_arguments(message: str) -> str:
    """Return a stored error message as its caller gets it, since arguments may be secret."""
    return ARGUMENTS.sub(r"\1", message)


def for_caller(value: object, ok: bool, checked: bool = True) -> ResultOrError:
    """Return (copy of the result, True), or (exception, False) if it failed or is unencodable."""
    if not ok:
        return value, False
    try:
        if type(value) is not Typed:
            return plain(value, checked), True
        return value.method.result(value.value, checked), True
    except ChangedError as error:
        return changed_result(f"{DONE}, but {how_changed(error)}", error.plain), False
    except Exception as error:  # encoding a user's object can raise anything
        pass_interrupt(error)
        # Only the ResultCache asks for an unchecked result, and its text must not change.
        return unencodable_result(reason(error) if checked else str(error)), False


def run_query(machine: Machine, method: Method, args: Sequence[object]) -> Any:
    """Run a query. Its exceptions are re-raised as RequestError, which is what a client sees.

    Where possible, the new exception is also an instance of the original class.
    """
    try:
        value = method.function(machine, *args)
    except (Error, KeyboardInterrupt):
        raise
    except BaseException as error:
        pass_interrupt(error)
        raise query_error(method, error).with_traceback(error.__traceback__) from None
    try:
        return method.result(value)
    except ChangedError as error:
        message = f"the query {method.name} has run, but {how_changed(error)}"
        raise changed_result(message, error.plain) from None
    except Exception as error:  # encoding a user's object can raise anything
        pass_interrupt(error)
        raise ResultError(
            f"what the query {method.name} returned is no plain data: {reason(error)}; "
            "return numbers, text, bytes, lists and dicts"
        ) from None


def query_error(method: Method, error: BaseException) -> Exception:
    message = f"the query {method.name} failed with {describe(error)}"
    if isinstance(error, Exception) and not isinstance(error, ENDS_COROUTINES):
        # Not every exception class can be subclassed and instantiated again.
        with suppress(TypeError, ValueError, AttributeError):
            reduced: Any = error.__reduce__()
            kind, arguments = reduced[:2]
            both: Exception = also_request_error(kind)(*arguments)
            vars(both).update(vars(error), summary=message)
            return both
    return RequestError(message)


@cache
def also_request_error(kind: type) -> type:
    return type(kind.__name__, (kind, RequestError), {})


def outcome_unknown(why: str) -> OutcomeUnknownError:
    """Return the error for a command that is in the log, but whose result this node lacks."""
    error = OutcomeUnknownError(
        f"the command {why}; it runs exactly once on every node, so "
        "query the machine for its effect instead of retrying"
    )
    error.outcome = "OUTCOME_UNKNOWN"
    return error


def unencodable_result(why: str) -> ResultError:
    # This message is stored in the ResultCache and must not change.
    return ResultError(
        f"{DONE}, and what it returned is no plain data: {why}; "
        "return numbers, text, bytes, lists and dicts"
    )


def how_changed(error: ChangedError) -> str:
    return f"its result would change: {error}; annotate its exact type, or convert it to plain data"


def changed_result(message: str, plain: bytes) -> ResultError:
    error = ResultError(message)
    error._plain = plain
    return error


def message_of(error: BaseException) -> str:
    """Return the exception's message as valid Unicode."""
    try:
        return str(error).encode(errors="replace").decode()
    except (Exception, SystemExit):  # its __str__ is user code
        return "(no message)"


def describe(error: BaseException) -> str:
    """Return the exception's class name, and its truncated message if that has no data."""
    return summary(error)[:MAX_ERROR_CHARS].encode(errors="replace").decode()


def stored_description(error: BaseException) -> str:
    """The same with any message, as the ResultCache has it."""
    return f"{type(error).__name__}: {message_of(error)[:MAX_ERROR_CHARS]}".removesuffix(": ")
