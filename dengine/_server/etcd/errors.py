"""etcd errors: a gRPC status code and a message. Clients match on some of the messages."""
from __future__ import annotations

from http import HTTPStatus

import msgspec

from dengine._server.http.handler import Answer
from dengine.errors import (
    AccessError,
    CompactedError,
    Error,
    LeaseLostError,
    NoSpaceError,
    NotProposedError,
    OutcomeUnknownError,
    OverloadedError,
    TooLargeError,
    UnavailableError,
)

UNKNOWN, INVALID, NOT_FOUND, DENIED, EXHAUSTED, PRECONDITION = 2, 3, 5, 7, 8, 9
OUT_OF_RANGE, NOT_THERE, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = 11, 12, 13, 14, 16
STATUS = {UNKNOWN: 500, INVALID: 400, NOT_FOUND: 404, DENIED: 403, EXHAUSTED: 429,
          PRECONDITION: 400, OUT_OF_RANGE: 400, NOT_THERE: 501, INTERNAL: 500, UNAVAILABLE: 503,
          UNAUTHENTICATED: 401}


class Refused(Exception):
    """An error with the gRPC code and message that etcd would return."""

    def __init__(self, code: int, message: str, detail: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.detail = detail                    # information beyond etcd's fixed message

    def answer(self) -> Answer:
        return Answer(self.body(), status=STATUS[self.code], code=f"etcd_{self.code}")

    def body(self) -> bytes:
        """Return the JSON body. Some client versions read `error` and others `message`."""
        said = {"error": self.message, "message": self.message, "code": self.code}
        return msgspec.json.encode(said | {"detail": self.detail} if self.detail else said)

    def in_stream(self) -> bytes:
        """Return the error as a line of a streaming response that has already started."""
        status = STATUS[self.code]
        return msgspec.json.encode({"error": {
            "grpc_code": self.code, "http_code": status, "message": self.message,
            "http_status": HTTPStatus(status).phrase}}) + b"\n"


def reworded(status: int, detail: str) -> tuple[int, bytes]:
    """Return the etcd-style status and body for a request that the HTTP server rejects."""
    code = {401: UNAUTHENTICATED, 403: DENIED, 408: UNAVAILABLE, 503: UNAVAILABLE}.get(
        status, INVALID)
    what = "request is too large: " if status == 413 else ""
    return STATUS[code], Refused(code, f"etcdserver: {what}{detail[:1].lower()}{detail[1:]}").body()


def no_key() -> Refused:
    return Refused(INVALID, "etcdserver: key is not provided")


def no_lease() -> Refused:
    return Refused(NOT_FOUND, "etcdserver: requested lease not found")


def compacted() -> Refused:
    return Refused(OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")


def to_come() -> Refused:
    return Refused(OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")


def refused(error: Error) -> Refused:
    """Convert a dengine error to the corresponding etcd error."""
    if isinstance(error, AccessError):
        return Refused(DENIED, "etcdserver: permission denied", str(error))
    if isinstance(error, LeaseLostError):
        return no_lease()
    if isinstance(error, CompactedError):
        return compacted()
    if isinstance(error, TooLargeError):
        return Refused(INVALID, f"etcdserver: request is too large: {error}")
    if isinstance(error, NoSpaceError):
        return Refused(EXHAUSTED, "etcdserver: mvcc: database space exceeded")
    if isinstance(error, OverloadedError):
        return Refused(EXHAUSTED, "etcdserver: too many requests")
    if isinstance(error, OutcomeUnknownError):
        return Refused(UNAVAILABLE, "etcdserver: request timed out")
    if isinstance(error, (NotProposedError, UnavailableError)):
        return Refused(UNAVAILABLE, "etcdserver: no leader")
    if error.outcome == "NOT_UPGRADED":
        return Refused(UNAVAILABLE, f"etcdserver: {error}")
    if error.outcome == "HAS_STOPPED" or not error.outcome:
        return Refused(UNAVAILABLE, f"etcdserver: server stopped: {error}")
    return Refused(INVALID, f"etcdserver: {error}")
