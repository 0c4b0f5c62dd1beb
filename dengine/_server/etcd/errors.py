"""etcd errors: a gRPC status code and a message. Go clients recognize the exact text."""

from __future__ import annotations

import logging

from dengine.errors import (
    AccessError,
    CompactedError,
    Error,
    LeaseLostError,
    NoMemoryError,
    NoSpaceError,
    NotProposedError,
    OutcomeUnknownError,
    OverloadedError,
    TooLargeError,
    UnavailableError,
)

CANCELLED, UNKNOWN, INVALID, DEADLINE, NOT_FOUND = 1, 2, 3, 4, 5
DENIED, EXHAUSTED, PRECONDITION = 7, 8, 9
OUT_OF_RANGE, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = 11, 12, 13, 14, 16
# The name of each code, and its HTTP status in the JSON gateway.
CODES = {
    0: ("OK", 200),
    CANCELLED: ("Canceled", 408),
    UNKNOWN: ("Unknown", 500),
    INVALID: ("InvalidArgument", 400),
    DEADLINE: ("DeadlineExceeded", 504),
    NOT_FOUND: ("NotFound", 404),
    DENIED: ("PermissionDenied", 403),
    EXHAUSTED: ("ResourceExhausted", 429),
    PRECONDITION: ("FailedPrecondition", 400),
    OUT_OF_RANGE: ("OutOfRange", 400),
    UNIMPLEMENTED: ("Unimplemented", 501),
    INTERNAL: ("Internal", 500),
    UNAVAILABLE: ("Unavailable", 503),
    UNAUTHENTICATED: ("Unauthenticated", 401),
}
CODE_NAMES = {code: name for code, (name, _) in CODES.items()}
HTTP_STATUS = {code: status for code, (_, status) in CODES.items()}

logger = logging.getLogger("dengine.http")


class EtcdError(Exception):
    """An error with the gRPC code and message that etcd would return."""

    def __init__(self, code: int, message: str, detail: str = "", *, limit: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.detail = detail  # information beyond etcd's fixed message
        self.limit = limit  # if the request has met one, its code in the HTTP API


def no_key() -> EtcdError:
    return EtcdError(INVALID, "etcdserver: key is not provided")


def no_leader() -> EtcdError:
    return EtcdError(UNAVAILABLE, "etcdserver: no leader")


def leader_unreachable() -> EtcdError:
    """Go's client gives up a watch after `no_leader`. With any other text, it tries again."""
    return EtcdError(UNAVAILABLE, "etcdserver: the leader is unreachable")


def too_large(detail: str) -> EtcdError:
    return EtcdError(INVALID, "etcdserver: request is too large", detail, limit="body_too_large")


def over_limit(limit: str) -> EtcdError:
    """Return the error for a limit that etcd does not have, so no client expects a fixed text."""
    message = f"etcdserver: request is too large: {limit}"
    return EtcdError(INVALID, message, limit, limit="transaction_too_large")


def too_many_requests() -> EtcdError:
    return EtcdError(EXHAUSTED, "etcdserver: too many requests", limit="overloaded")


def no_lease() -> EtcdError:
    return EtcdError(NOT_FOUND, "etcdserver: requested lease not found")


def compacted() -> EtcdError:
    return EtcdError(OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")


def future_revision() -> EtcdError:
    return EtcdError(OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")


def to_etcd_error(error: Exception) -> EtcdError:
    """Return the etcd error for an exception. An unexpected one is logged."""
    if isinstance(error, EtcdError):
        return error
    if not isinstance(error, Error):
        logger.error("an etcd request failed", exc_info=error)
        return EtcdError(
            INTERNAL,
            "etcdserver: internal error, see the node's log; the request "
            "may or may not have been applied",
        )
    if isinstance(error, AccessError):
        return EtcdError(DENIED, "etcdserver: permission denied", str(error))
    if isinstance(error, LeaseLostError):
        return no_lease()
    if isinstance(error, CompactedError):
        return compacted()
    if isinstance(error, TooLargeError):
        return (too_large if error.outcome == "VALUE_TOO_LARGE" else over_limit)(str(error))
    if isinstance(error, (NoSpaceError, NoMemoryError)):
        return EtcdError(EXHAUSTED, "etcdserver: mvcc: database space exceeded", limit="no_space")
    if isinstance(error, OverloadedError):
        return too_many_requests()
    if isinstance(error, OutcomeUnknownError):
        return EtcdError(UNAVAILABLE, "etcdserver: request timed out")
    if isinstance(error, (NotProposedError, UnavailableError)):
        return no_leader()
    if error.outcome == "HAS_STOPPED" or not error.outcome:
        return EtcdError(UNAVAILABLE, f"etcdserver: server stopped: {error}")
    return EtcdError(INVALID, f"etcdserver: {error}")
