"""What an answer over HTTP means to a client: a result, or a row of the table of outcomes.

Decides it by the code in the answer, and by its status where something between us and the node has
answered. What is done about it is not known here.
"""
from __future__ import annotations

import json
from contextlib import suppress
from typing import NamedTuple

from dengine import errors
from dengine._model.outcomes import OUTCOMES, Meaning, Then, sentence
from dengine.client._connection import Answer

ERRORS = [row for row in OUTCOMES.values() if row.error is not None]
# Where something between us answers, without a code of ours: the first row of a status counts.
BY_STATUS = {row.http: row for row in reversed(ERRORS) if row.http < 500} | {
    429: OUTCOMES["TOO_BUSY"]}
HEALTH = "/primary"  # stands in what the health port of a node says of a path that it has not
HTTP_PORT = "nothing was changed; name its HTTP port, http.port in its configuration"


class Refusal(NamedTuple):
    """An answer that is no result."""

    meaning: Meaning
    why: str  # what happened there
    error: errors.Error  # what a call raises for which this is the last word


def refusal_in(answer: Answer, write: bool, url: str) -> Refusal | None:
    """What the answer of `url` means, unless it is a result."""
    ours = b"dengine-revision" in answer.headers
    if ours and (answer.status < 300 or (answer.status == 404 and not write)):
        return None
    problem: object = None
    with suppress(ValueError, RecursionError):
        problem = json.loads(answer.body)
    if not isinstance(problem, dict):
        problem = {}
    said = str(problem.get("detail") or problem.get("title") or strange(answer))
    if problem.get("code") == "no_json":  # of a state machine: every node would say the same
        return Refusal(OUTCOMES["REFUSED"], said, errors.RequestError(said))
    known = row_of(str(problem.get("code")), said)
    row = known or by_status(answer.status)
    if HEALTH in said:
        said = f"{url} is the health port of a node: {HTTP_PORT}"
    elif known is not None and known.in_python:  # what was said is for an HTTP user
        what = said.partition(f". {sentence(known.data.value)}.")[0]
        said = known.message("" if what == said else f"{what[:1].lower()}{what[1:]}")
    elif not problem and row.then is not Then.ASK_NEXT:
        said = f"{url}: {said}"
    if write and row.passes and b"idempotency-key" in answer.headers:
        row = OUTCOMES["OUTCOME_UNKNOWN"]  # a proxy may have sent it to another node before
    why = said if known is None else known.what
    revision = problem.get("revision")
    return Refusal(row, why, error_of(row, said, revision if isinstance(revision, int) else 0))


def row_of(code: str, said: str) -> Meaning | None:
    """Of rows with the same code the one whose words were said; else the first."""
    rows = [row for row in ERRORS if row.code == code]
    return max(rows, key=lambda row: said.startswith(f"{sentence(row.what)}."), default=None)


def by_status(status: int) -> Meaning:
    """A server that is no node may have sent a write on to one, unless it says that it refuses."""
    if 300 <= status < 500:
        return BY_STATUS.get(status, OUTCOMES["BAD_REQUEST"])
    return OUTCOMES["OUTCOME_UNKNOWN"]


def error_of(row: Meaning, message: str, revision: int = 0) -> errors.Error:
    """What a client raises."""
    kind = row.remote or row.error or errors.RequestError
    if issubclass(kind, errors.ConflictError):
        return kind(message, revision)
    return kind(message)


def strange(answer: Answer) -> str:
    """Of an answer that does not say what it means."""
    if answer.status >= 500:
        return f"status {answer.status}"
    if answer.status == 413:
        return "status 413, from a proxy: raise its limit for the size of a request body"
    to = answer.headers.get(b"location", "")
    return (f"status {answer.status}{to and f', to {to}'}, but not from a node; name the HTTP port "
            "of one")


def revision_in(tag: str) -> int:
    """Of the ETag of a value: its first number."""
    digits = "".join(c if c.isdigit() else " " for c in tag).split()
    return int(digits[0]) if digits else 0
