"""The table of request outcomes.

Each row of `OUTCOMES` defines an HTTP response, the exception that `Store`, `Engine` and the
clients raise, and whether a client retries. To add an outcome, add a row. Outcomes that the core
reports also have a `Status` (dengine/_core/base/interfaces.pxd), which the row names.

HTTP, the embedded classes and the retry loop must agree on whether a write may have been applied,
and separate mappings would drift apart. The table is plain Python because the clients load no
compiled code. The simulator checks its claims against the log.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from reprlib import repr as shortened
from typing import Any, NamedTuple

from dengine._model.names import masked, masked_lock
from dengine._model.types import public
from dengine.errors import (
    AccessError,
    ClosedError,
    ConflictError,
    Error,
    LeaseLostError,
    NoMemoryError,
    NoSpaceError,
    NotProposedError,
    OutcomeUnknownError,
    OverloadedError,
    PartialWriteError,
    Refused,
    RequestError,
    TooLargeError,
    UnavailableError,
)


class Data(Enum):
    """The effect of a failed request on the data, as worded in every message."""

    READ = ""  # only reads have this outcome
    UNCHANGED = "nothing was changed"  # always safe to retry
    UNKNOWN = "it may or may not be applied, now or later"  # retry only with its Idempotency-Key


class Action(Enum):
    """What a client does after an outcome."""

    RAISE = "the cluster has decided, and every retry would get the same response"
    GIVE_UP = "no node will accept the request until it is changed or an operator intervenes"
    RETRY = "try the next node, and start over once all of them have failed"


class OutcomeSpec(NamedTuple):
    """One row of the table. Texts start in lower case and have no final full stop.

    Many calls share a row, so its advice names no option that some of them lack or already have.
    """

    http: int  # status code
    code: str  # `code` in the problem+json body
    what: str  # what happened
    advice: str  # what to do
    error: type[Error] | None = RequestError  # raised by Store and Engine; None: not an error
    data: Data = Data.UNCHANGED
    action: Action = Action.GIVE_UP
    wait_s: int = 0  # Retry-After; 0 if waiting does not help
    status: str = ""  # name of the corresponding Status in the core
    python_advice: str = ""  # replaces `advice` in Python exceptions
    client_error: type[Error] | None = None  # replaces `error` in the clients
    headers: str = ""  # extra response headers, each ending in CRLF
    cause: str = ""  # `cause` in the body, if clients must tell it from another row with its code

    @property
    def is_transient(self) -> bool:
        """Whether another attempt could have a different outcome."""
        return self.action is Action.RETRY or self.wait_s > 0

    def detail(self, what: str = "") -> str:
        """Return the HTTP `detail`, without its final full stop. `what` overrides the row's."""
        texts = what or self.what, self.data.value, self.advice
        return ". ".join(sentence(text) for text in texts if text)

    def message(self, what: str = "", advice: str = "") -> str:
        """Return the exception message. The arguments override the row's texts."""
        rest = self.data.value, advice or self.python_advice or self.advice
        return f"{what or self.what}: {'; '.join(text for text in rest if text)}"


def sentence(text: str) -> str:
    """Return `text` with its first letter capitalized."""
    return text[:1].upper() + text[1:]


DEADLINE_PASSED = "its Dengine-Deadline has passed"  # a cause of PROPOSED_NOTHING
DEADLINE_CAUSE = "deadline_passed"  # its name in the body

# Keyed by the names of the core's `Problem` (dengine/_core/http/response.pxd). Rows that are only
# reached through a Status need no Problem. If rows share a code, clients default to the first.
OUTCOMES: dict[str, OutcomeSpec] = {
    # ---------------------------------------------------------------- results of valid requests
    "NO_KEY": OutcomeSpec(
        404,
        "key_not_found",
        "key not found at this revision",
        "check the key, or create it",
        error=None,
        data=Data.READ,
        action=Action.RAISE,
        status="MISSING",
        headers="Vary: Accept\r\n",
    ),
    "NOT_CHANGED": OutcomeSpec(
        304,
        "not_changed",
        "the value has not changed",
        "use the cached value",
        error=None,
        data=Data.READ,
        action=Action.RAISE,
    ),
    "CONFLICTED": OutcomeSpec(
        412,
        "conflict",
        "the precondition failed (revision is the key's current one, or 0 if it does not exist)",
        "read the key again before retrying",
        error=ConflictError,
        action=Action.RAISE,
        status="CONFLICT",
    ),
    "PROPOSED_NOTHING": OutcomeSpec(
        503,
        "not_proposed",
        "no leader accepted the request before its deadline",
        "retry, with the same Idempotency-Key if it had one. If this persists, `dengine status`"
        " shows which nodes are down",
        error=NotProposedError,
        action=Action.RETRY,
        wait_s=1,
        status="NOT_PROPOSED",
        python_advice="it is safe to retry",
    ),
    "OUTCOME_UNKNOWN": OutcomeSpec(
        504,
        "outcome_unknown",
        "the write was proposed but not confirmed before its deadline",
        "retry with the same Idempotency-Key within 16 s of the first attempt; if it had none,"
        " repeat it only if applying it twice is harmless",
        error=OutcomeUnknownError,
        data=Data.UNKNOWN,
        action=Action.RETRY,
        status="UNKNOWN",
        python_advice="repeat it only if applying it twice is harmless",
    ),
    "NO_LEADER": OutcomeSpec(
        503,
        "unavailable",
        "no leader confirmed the read before its deadline",
        "retry. If this persists, `dengine status` shows which nodes are down",
        error=UnavailableError,
        data=Data.READ,
        action=Action.RETRY,
        wait_s=1,
        status="UNAVAILABLE",
        python_advice="it is safe to retry",
    ),
    "HAS_STOPPED": OutcomeSpec(
        503,
        "stopped",
        "this node has stopped and did not process the request",
        "use another node",
        error=ClosedError,
        action=Action.RETRY,
        wait_s=1,
        status="STOPPED",
        python_advice="open it again",
        client_error=NotProposedError,
    ),
    "OTHER_CLUSTER": OutcomeSpec(
        503,
        "other_cluster",
        "this node is not a member of the cluster that the client has used",
        "use another node, and correct the addresses",
        error=NotProposedError,
        action=Action.RETRY,
        wait_s=1,
    ),
    "DISK_FULL": OutcomeSpec(
        507,
        "no_space",
        "the disk is full on a majority of nodes, or on the only node",
        "delete keys or free disk space (a node reserves enough for one snapshot of its data),"
        " then retry; no restart is needed; if the disks have space, look for `memory_full`",
        error=NoSpaceError,
        wait_s=1,
        status="NO_SPACE",
    ),
    "KEY_REUSED": OutcomeSpec(
        422,
        "idempotency_key_reused",
        "this Idempotency-Key was used for a different request",
        "use a new key for each request, and reuse it only for retries",
        status="MISMATCH",
    ),
    "NO_MORE_KEYS": OutcomeSpec(
        503,
        "idempotency_full",
        "the node's table of Idempotency-Keys is full",
        "retry later; if this persists, write in batches or raise limits.idempotency_bytes",
        error=NotProposedError,
        action=Action.RETRY,
        wait_s=1,
        status="KEYS_FULL",
    ),
    "TOO_BUSY": OutcomeSpec(
        503,
        "overloaded",
        "this node is overloaded (limits.waiting_writes, waiting_bytes or waiting_reads reached,"
        " or its audit trail is blocked)",
        "retry later",
        error=OverloadedError,
        action=Action.RETRY,
        wait_s=1,
        status="OVERLOADED",
    ),
    "NO_MEMORY": OutcomeSpec(
        503,
        "overloaded",
        "this node has no memory left for more data",
        "delete keys or raise the process's memory limit; reads and deletes still work",
        error=NoMemoryError,
        action=Action.RETRY,
        wait_s=1,
        status="NO_MEMORY",
        client_error=OverloadedError,
        cause="no_memory",
    ),
    "NO_LEASE": OutcomeSpec(
        409,
        "lease_gone",
        "the lease has ended or already has 10,000 keys, or the lock is no longer held",
        "create a new lease or acquire the lock again before retrying",
        error=LeaseLostError,
        action=Action.RAISE,
        status="LEASE_GONE",
        python_advice="create a new lease or acquire the lock again before retrying",
    ),
    "LOCK_KEY": OutcomeSpec(
        423,
        "lock_key",
        "the key belongs to a lock that has a holder or waiters",
        "skip keys that contain /lock@; to break the lock, revoke its lease",
        action=Action.RAISE,
        status="LOCK_KEY",
    ),
    "REFUSED": OutcomeSpec(
        406,
        "refused",
        "a state machine refused the command",
        "check its arguments against the machine's state",
        error=Refused,
        action=Action.RAISE,
    ),
    "TOO_MUCH_AT_ONCE": OutcomeSpec(
        413,
        "transaction_too_large",
        "the transaction would change more than 10,000 keys, read more than 100,000, or return more"
        " than 33 MiB (16 MiB below cluster version 3)",
        "split it, or set a limit on its ranges",
        error=TooLargeError,
        status="TOO_MUCH",
        python_advice="split it, or set a limit on its ranges",
        cause="transaction_limits",
    ),
    "NOT_A_NUMBER": OutcomeSpec(
        422,
        "no_number",
        "the stored value is not an integer, or the sum overflows 64 bits",
        "store an integer in the key first",
        status="NO_NUMBER",
        python_advice="store an integer in the key first",
    ),
    "TOO_MANY_CONNECTIONS": OutcomeSpec(
        503,
        "too_many_connections",
        "this node has reached http.max_connections",
        "use another node, or retry later",
        error=OverloadedError,
        action=Action.RETRY,
        wait_s=1,
    ),
    "TOO_MANY_WATCHES": OutcomeSpec(
        503,
        "too_many_watches",
        "this node has reached watch.max_connections",
        "use another node, or retry later",
        error=OverloadedError,
        action=Action.RETRY,
        wait_s=1,
    ),
    "TIMED_OUT": OutcomeSpec(
        408,
        "request_timeout",
        "the request did not arrive within http.header_timeout_ms",
        "check that Content-Length matches the body, and retry on a new connection",
        error=NotProposedError,
        action=Action.RETRY,
    ),
    # ------------------------------------------------------------------------------ size limits
    "BODY_TOO_LARGE": OutcomeSpec(
        413,
        "body_too_large",
        "the body is larger than http.max_body_bytes",
        "split it over several keys, or raise that limit and limits.value_bytes",
        error=TooLargeError,
    ),
    "KEY_TOO_LARGE": OutcomeSpec(
        413,
        "key_too_large",
        "the key is larger than limits.key_bytes",
        "use a shorter key",
        error=TooLargeError,
    ),
    "VALUE_TOO_LARGE": OutcomeSpec(
        413,
        "value_too_large",
        "the value is larger than limits.value_bytes",
        "split it over several keys, or raise that limit",
        error=TooLargeError,
        status="TOO_LARGE",
    ),
    "LINE_TOO_LONG": OutcomeSpec(
        414,
        "target_too_long",
        "the request target is longer than http.max_line_bytes",
        "use a shorter URL",
        error=TooLargeError,
    ),
    "HEADERS_TOO_LARGE": OutcomeSpec(
        431,
        "headers_too_large",
        "the headers exceed http.max_headers or http.max_header_bytes",
        "send fewer or shorter headers",
    ),
    # ------------------------------------------------------------------------- invalid requests
    "BAD_REQUEST": OutcomeSpec(
        400,
        "bad_request",
        "this is not a valid HTTP/1.1 request",
        "percent-encode spaces and non-ASCII characters in the path as %XX, and use http://, as"
        " this port does not serve https",
    ),
    "BAD_COMMAND": OutcomeSpec(
        400,
        "bad_command",
        "the request was encoded as an invalid command",
        "please report this as a bug in dengine",
        status="MALFORMED",
    ),
    "BAD_HOST": OutcomeSpec(
        400,
        "bad_host",
        "the Host header is missing, repeated or malformed",
        "send exactly one, such as Host: 127.0.0.1:8081",
    ),
    "BAD_FRAMING": OutcomeSpec(
        400,
        "bad_framing",
        "the length of the body is ambiguous",
        "send either one Content-Length or, in HTTP/1.1, Transfer-Encoding: chunked",
    ),
    "BAD_VERSION": OutcomeSpec(
        400, "bad_version", "unsupported HTTP version", "use HTTP/1.1 or HTTP/1.0"
    ),
    "NO_UPGRADE": OutcomeSpec(
        400, "no_upgrade", "this port supports only plain HTTP/1.1", "retry without CONNECT"
    ),
    "BAD_TARGET": OutcomeSpec(
        400,
        "bad_target",
        "the request target is not a path with valid percent escapes",
        "escape each byte of the key that is not a letter, digit or one of -._~ as %XX",
    ),
    "BAD_QUERY": OutcomeSpec(
        400,
        "bad_query",
        "unknown or invalid query parameter",
        "GET /kv/KEY accepts ?consistency=linearizable, lease or eventual; GET /kv also accepts"
        " range bounds; PUT /kv/KEY accepts ttl, lease, lock and token. Escape ? in a key as %3F",
    ),
    "BAD_JSON": OutcomeSpec(
        400,
        "bad_json",
        "invalid request body",
        "send a JSON object with two strings, key and value",
    ),
    "BAD_CONDITION": OutcomeSpec(
        400,
        "bad_condition",
        "a write accepts only one valid condition",
        'send If-Match: "N", with the revision N in quotation marks; or If-Match: * if the key'
        " must exist; or If-None-Match: * if it must not",
    ),
    "EMPTY_KEY": OutcomeSpec(
        400,
        "empty_key",
        "the key must not be empty",
        "put it in the path (/kv/KEY), or in the key field of POST /kv",
    ),
    "BAD_IDEMPOTENCY": OutcomeSpec(
        400,
        "bad_idempotency_key",
        "Idempotency-Key must be a single value of 1 to 255 visible characters",
        "send a new random value with each request",
    ),
    "PART_OF_VALUE": OutcomeSpec(
        400,
        "part_of_value",
        "Content-Range is not supported, as it would write part of a value",
        "send the whole value without Content-Range (with curl, omit -C)",
    ),
    "CODED_BODY": OutcomeSpec(
        415,
        "unsupported_content_encoding",
        "Content-Encoding is not supported, as the body would be stored compressed",
        "send it uncompressed, or omit Content-Encoding to store the compressed bytes",
        headers="Accept-Encoding: identity\r\n",
    ),
    "BAD_ORIGIN": OutcomeSpec(
        403,
        "bad_origin",
        "the browser request is cross-origin, or uses a host name that this node does not know",
        "use a client other than a browser, browse to the IP address of the node or of the proxy"
        " that serves the page, or add the name to http.names",
        error=AccessError,
    ),
    "NO_TOKEN": OutcomeSpec(
        401,
        "unauthorized",
        "authentication required",
        "send a token as Authorization: Bearer TOKEN; create one with `dengine token new`",
        error=AccessError,
        headers='WWW-Authenticate: Basic realm="dengine", charset="UTF-8"\r\n',
        python_advice="the client needs a valid token, from token= or $DENGINE_ACCESS_TOKEN; create"
        " one with `dengine token new`",
    ),
    "FORBIDDEN": OutcomeSpec(
        403,
        "forbidden",
        "permission denied for this operation or these keys",
        "use another token; `dengine token list` shows their permissions",
        error=AccessError,
    ),
    "NO_EXPECTATION": OutcomeSpec(
        417,
        "unknown_expectation",
        "only Expect: 100-continue is supported",
        "retry without the Expect header",
    ),
    "NOT_FOUND": OutcomeSpec(
        404,
        "not_found",
        "unknown path",
        "keys are at /kv/KEY, and POST /kv writes one; health checks and metrics are on the health"
        " port, http.health_port",
    ),
    "NO_CHECK": OutcomeSpec(
        404,
        "not_found",
        "unknown path on the health port",
        "use /primary, /replica, /health, /ready or /metrics; keys are served on http.port",
        cause="health_port",
    ),
    "METHOD_KV": OutcomeSpec(
        405,
        "method_not_allowed",
        "/kv accepts only GET and DELETE for a range, and POST to write a key given as JSON",
        "for other methods, put the key in the path: /kv/KEY",
        headers="Allow: DELETE, GET, HEAD, POST\r\n",
    ),
    "METHOD_KEY": OutcomeSpec(
        405,
        "method_not_allowed",
        "/kv/KEY accepts only GET, HEAD, PUT and DELETE",
        "use PUT to write this key, or POST to /kv without a key in the path",
        headers="Allow: GET, HEAD, PUT, DELETE\r\n",
    ),
    "METHOD_HEALTH": OutcomeSpec(
        405,
        "method_not_allowed",
        "this path is read-only",
        "use one of the methods in the Allow header",
        headers="Allow: GET, HEAD\r\n",
    ),
    "METHOD_ADMIN": OutcomeSpec(
        405,
        "method_not_allowed",
        "this path modifies the cluster",
        "use POST",
        headers="Allow: POST\r\n",
    ),
}


def names_by_status(statuses: Mapping[str, int]) -> dict[int, str]:
    """Map the number of each Status of the core to the name of its row."""
    return {statuses[row.status]: name for name, row in OUTCOMES.items() if row.status}


def failure(name: str, stopped: Error | None = None, what: str = "") -> Error:
    """Return the exception that Store and Engine raise for the outcome `name`.

    `stopped` is the error that stopped the node, if any. `what` overrides the row's description.
    """
    row = OUTCOMES[name]
    if row.error is None:
        raise LookupError(f"{name} is a result, not an error")
    if stopped is not None and row.error is ClosedError and not isinstance(stopped, ClosedError):
        error = stopped.again()
    elif stopped is not None and row.data is Data.UNKNOWN:
        what = f"the node stopped while this write was in flight ({stopped})"
        error = row.error(row.message(what, f"open it again, and {row.python_advice}"))
    else:
        error = row.error(row.message(what))
        error._is_generic = not what
        error.advice = row.python_advice or row.advice
    error.outcome = name
    return error


def restated(error: Error, effect: str) -> str:
    """Return the message of one request's error, with the `effect` of the call that it has ended.

    "Nothing was changed" is true only of that request. Nodes send it as part of their text.
    """
    old = Data.UNCHANGED.value
    new = "this write was not applied"
    message = str(error).replace(old, new).replace(sentence(old), sentence(new))
    return f"{message.rstrip('.')}; {effect}"


def partial_failure(cause: Error, count: int, effect: str) -> Error:
    """Return the error of a call that had changed `count` keys when one of its requests failed."""
    message = restated(cause, effect)
    is_rejected = isinstance(cause, RequestError)
    error = PartialWriteError(message, count) if is_rejected else OutcomeUnknownError(message)
    error.outcome = "OUTCOME_UNKNOWN"  # every other HTTP status says that nothing was changed
    return error


def values_too_large() -> TooLargeError:
    """Return the error for a `get_many` whose values exceed the limit of a transaction."""
    error = TooLargeError("cannot read more than 33 MiB at once; ask for fewer keys in each call")
    error.outcome = "TOO_MUCH_AT_ONCE"
    return error


def conflict(key: bytes, expected: int, revision: int) -> ConflictError:
    """Return the error for a write that expected `key` at one revision and found another."""
    name = shortened(masked(key.decode("utf-8", "backslashreplace")))
    if expected == 0:
        what = f"the key {name} already exists, at revision {revision}"
    elif revision == 0:
        what = f"the key {name} does not exist, but revision {expected} was expected"
    else:
        what = f"the key {name} is at revision {revision}, not at {expected}"
    error = ConflictError(OUTCOMES["CONFLICTED"].message(what), revision)
    error.key = key
    return error


def fence_error(name: bytes, token: int, now: int | None = None) -> LeaseLostError:
    """Return the error for a write with a stale fencing token.

    `now` is the current holder's token: 0 if the lock is free, None if unknown.
    """
    held = {None: "", 0: " (it is free)"}.get(now, f" (the current token is {now})")
    return LeaseLostError(
        f"the lock {shortened(masked_lock(name))} is no "
        f"longer held with fencing token {token}{held}: nothing was changed; "
        "stop the work that it protects and acquire it again"
    )


# The codes of the outcomes that mean that a request has met a limit.
LIMIT_CODES = frozenset(
    OUTCOMES[name].code
    for name in (
        *("DISK_FULL", "NO_MORE_KEYS", "TOO_BUSY", "TOO_MANY_CONNECTIONS", "TOO_MANY_WATCHES"),
        *("BODY_TOO_LARGE", "KEY_TOO_LARGE", "VALUE_TOO_LARGE", "TOO_MUCH_AT_ONCE"),
    )
)


# ------------------------------------------------------------------------------ transactions
Operations = Sequence[Mapping[str, Any]]  # the comparisons or the operations of a transaction
Change = tuple[bytes, bytes | None]  # a plain put, or without a value a delete
# Like Operations, but a Change may stand for an operation, and a key with a revision for the
# comparison of that key's revision. Thousands of pairs cost far less than as many dicts.
PackedOperations = Sequence[Mapping[str, Any] | Change | tuple[bytes, int]]


@public
class Outcome(NamedTuple):
    """The result of `txn`.

    `succeeded` is true if all comparisons held and `then` ran, and false if `otherwise` ran.
    `revision` is the store's revision after the transaction. `results` has one item per operation
    that ran: what the method of the same name returns. It is None if a retry found the transaction
    already applied, because the results of the first attempt were lost with its response, or if
    concurrent writes made them too large for the memory that the node had left for responses.
    """

    succeeded: bool
    revision: int
    results: list[Any] | None
