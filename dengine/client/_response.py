"""Classifies an HTTP response that is not a result as a row of the outcome table.

A node's error is identified by its problem `code`, and a proxy's by its status. _retry.py decides
what to do about it.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from dengine import _later as later
from dengine import errors
from dengine._model.outcomes import (
    OUTCOMES,
    Action,
    OutcomeSpec,
    sentence,
)
from dengine.client._connection import Response

ERRORS = [row for row in OUTCOMES.values() if row.error is not None]
# For responses without one of our codes, such as a proxy's. The first row with the status wins.
BY_STATUS = {row.http: row for row in reversed(ERRORS) if row.http < 500} | {
    429: OUTCOMES["TOO_BUSY"]
}
NOT_FROM_NODE = "NOT_FROM_NODE"  # Error.outcome for a proxy's response; see Request.explain
TRANSACTION_LIMITS = OUTCOMES["TOO_MUCH_AT_ONCE"].cause
HTTP_PORT = "nothing was changed; use its HTTP port (http.port in its configuration)"


class ErrorResponse(NamedTuple):
    """A response that reports an error."""

    spec: OutcomeSpec
    reason: str  # short description, for the list of failed attempts
    # Makes the error to raise if this response is final. The error itself would form a cycle with
    # the frames in its traceback.
    error: Callable[[], errors.Error]
    code: str  # of the problem, or "" if it is not from a node
    cause: str = ""


def parse_error(response: Response, write: bool, url: str) -> ErrorResponse:
    """Return the error that a response from `url` reports."""
    problem: object = None
    with suppress(ValueError, RecursionError):
        problem = json.loads(response.body)
    if not isinstance(problem, dict):
        problem = {}
    explanation = problem.get("detail") or problem.get("title")
    detail = str(explanation or describe(response))
    code = str(problem.get("code", ""))
    if code == "no_json":
        # A state machine's result cannot be encoded, and every node would say the same.
        return ErrorResponse(OUTCOMES["REFUSED"], detail, lambda: errors.ResultError(detail), code)
    cause = str(problem.get("cause", ""))
    if code == "partial_write" and isinstance(count := problem.get("count"), int):
        return ErrorResponse(
            OUTCOMES["REFUSED"], detail, partial(partial_write, detail, count, cause), code
        )
    known = row_of(code, cause)
    row = known or by_status(response.status)
    reason = "" if known is None else what_happened(known, detail)
    if known is OUTCOMES["NO_CHECK"]:
        detail = f"{url} is the health port of a node: {HTTP_PORT}"
    elif known is OUTCOMES["TOO_MUCH_AT_ONCE"] and cause != TRANSACTION_LIMITS:
        reason = detail  # other limits, such as that of a key, have the same code
    elif known is not None and known.python_advice:  # replace the advice for HTTP users
        detail = known.message(reason)
    elif not problem and row.action is not Action.RETRY:
        detail = f"{url}: {detail}"
    if write and row.is_transient and b"Idempotency-Key" in response.headers:
        row = OUTCOMES["OUTCOME_UNKNOWN"]  # a proxy may have tried another node first
    revision = problem.get("revision")

    def error() -> errors.Error:
        made = error_of(row, detail, revision if isinstance(revision, int) else 0)
        made.cause = cause
        if not explanation and response.status < 500 and response.status not in (413, 414):
            made.outcome = NOT_FROM_NODE
        return made

    return ErrorResponse(row, reason or detail, error, code, cause)


def partial_write(detail: str, count: int, code: str) -> errors.Error:
    """Return the error of a range deletion whose later batch was rejected with this code."""
    error = errors.PartialWriteError(detail, count)
    row = row_of(code) or OUTCOMES["BAD_REQUEST"]
    error.__cause__ = error_of(row, row.what)
    return error


def row_of(code: str, cause: str = "") -> OutcomeSpec | None:
    """Return the row for a problem code: the one with this cause, or else the first."""
    rows = [row for row in ERRORS if row.code == code]
    rows = [row for row in rows if cause and row.cause == cause] or rows
    return rows[0] if rows else None


def what_happened(row: OutcomeSpec, detail: str) -> str:
    """Return the start of a node's detail, without the effect on the data and the advice."""
    what = detail.partition(f". {sentence(row.data.value or row.advice)}.")[0]
    return row.what if what == detail else f"{what[:1].lower()}{what[1:]}"


def by_status(status: int) -> OutcomeSpec:
    """Return the row for a proxy's status. Unless it rejected a write, it may have forwarded it."""
    if 300 <= status < 500:
        return BY_STATUS.get(status, OUTCOMES["BAD_REQUEST"])
    return OUTCOMES["OUTCOME_UNKNOWN"]


def error_of(row: OutcomeSpec, message: str, revision: int = 0) -> errors.Error:
    """Return the exception that a client raises for a row."""
    kind = row.client_error or row.error or errors.RequestError
    if issubclass(kind, errors.ConflictError):
        return kind(message, revision)
    return kind(message)


def describe(response: Response) -> str:
    """Describe a response that has no problem details."""
    if response.status >= 500:
        return f"status {response.status}"
    if response.status == 413:
        return "status 413 from a proxy; raise its limit on the size of request bodies"
    if response.status == 414:
        return "status 414 from a proxy; raise its limit on the size of URLs, or use shorter bounds"
    location = response.header(b"Location")
    redirect = f", to {location}" if location else ""
    return (
        f"status {response.status}{redirect}, but not from a node; use the HTTP "
        "port of a dengine node"
    )


def retry_after(response: Response) -> float:
    """Return the seconds that a response asks to wait. Retry-After is a number or a date."""
    text = response.header(b"Retry-After")
    if not text or text.isdecimal():
        return float(text or 0)
    with suppress(ValueError, OverflowError):
        # The sender's own date, if it has one, makes up for a difference between the clocks.
        utils = later.email.utils
        at, now = utils.parsedate_tz(text), utils.parsedate_tz(response.header(b"Date"))
        if at is not None:
            return max(
                0.0, utils.mktime_tz(at) - (time.time() if now is None else utils.mktime_tz(now))
            )
    return 0.0


def revision_in(tag: str) -> int:
    """Return the revision in an ETag, which is its first number."""
    digits = "".join(c if c.isdigit() else " " for c in tag).split()
    return int(digits[0]) if digits else 0
