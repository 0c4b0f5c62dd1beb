"""etcd errors: a gRPC status code and a message. Clients match on some of the messages."""
from __future__ import annotations

from http import HTTPStatus

import msgspec

from dengine._server.http.handler import Response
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
OUT_OF_RANGE, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = 11, 12, 13, 14, 16
STATUS = {UNKNOWN: 500, INVALID: 400, NOT_FOUND: 404, DENIED: 403, EXHAUSTED: 429,
          PRECONDITION: 400, OUT_OF_RANGE: 400, UNIMPLEMENTED: 501, INTERNAL: 500, UNAVAILABLE: 503,
          UNAUTHENTICATED: 401}


class EtcdError(Exception):
    """An error with the gRPC code and message that etcd would return."""

    def __init__(self, code: int, message: str, detail: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.detail = detail                    # information beyond etcd's fixed message

    def response(self) -> Response:
        return Response(self.body(), status=STATUS[self.code], code=f"etcd_{self.code}")

    def body(self) -> bytes:
        """Return the JSON body. Some client versions read `error` and others `message`."""
        fields = {"error": self.message, "message": self.message, "code": self.code}
        return msgspec.json.encode(fields | {"detail": self.detail} if self.detail else fields)

    def in_stream(self) -> bytes:
        """Return the error as a line of a streaming response that has already started."""
        status = STATUS[self.code]
        return msgspec.json.encode({"error": {
            "grpc_code": self.code, "http_code": status, "message": self.message,
            "http_status": HTTPStatus(status).phrase}}) + b"\n"


def translate_problem(status: int, detail: str) -> tuple[int, bytes]:
    """Return the etcd-style status and body for a request that the HTTP server rejects."""
    code = {401: UNAUTHENTICATED, 403: DENIED, 408: UNAVAILABLE, 503: UNAVAILABLE}.get(
        status, INVALID)
    what = "request is too large: " if status == 413 else ""
    message = f"etcdserver: {what}{detail[:1].lower()}{detail[1:]}"
    return STATUS[code], EtcdError(code, message).body()


def no_key() -> EtcdError:
    return EtcdError(INVALID, "etcdserver: key is not provided")


def no_lease() -> EtcdError:
    return EtcdError(NOT_FOUND, "etcdserver: requested lease not found")


def compacted() -> EtcdError:
    return EtcdError(OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")


def future_revision() -> EtcdError:
    return EtcdError(OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")


def to_etcd_error(error: Error) -> EtcdError:
    """Convert a dengine error to the corresponding etcd error."""
    if isinstance(error, AccessError):
        return EtcdError(DENIED, "etcdserver: permission denied", str(error))
    if isinstance(error, LeaseLostError):
        return no_lease()
    if isinstance(error, CompactedError):
        return compacted()
    if isinstance(error, TooLargeError):
        return EtcdError(INVALID, f"etcdserver: request is too large: {error}")
    if isinstance(error, NoSpaceError):
        return EtcdError(EXHAUSTED, "etcdserver: mvcc: database space exceeded")
    if isinstance(error, OverloadedError):
        return EtcdError(EXHAUSTED, "etcdserver: too many requests")
    if isinstance(error, OutcomeUnknownError):
        return EtcdError(UNAVAILABLE, "etcdserver: request timed out")
    if isinstance(error, (NotProposedError, UnavailableError)):
        return EtcdError(UNAVAILABLE, "etcdserver: no leader")
    if error.outcome == "NOT_UPGRADED":
        return EtcdError(UNAVAILABLE, f"etcdserver: {error}")
    if error.outcome == "HAS_STOPPED" or not error.outcome:
        return EtcdError(UNAVAILABLE, f"etcdserver: server stopped: {error}")
    return EtcdError(INVALID, f"etcdserver: {error}")
