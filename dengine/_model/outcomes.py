"""The one table of outcomes: what a request can come to, and what that means to whoever asked.

The HTTP answers of a node, the exceptions of `Store`, `Engine` and `Client`, and what a client does
next all come from a row of `OUTCOMES`. To add an outcome is to add a row; one that the core tells
has a `Status` there (dengine/_core/base/interfaces.pxd), which the row names. This module knows no
connection and loads only the errors.
"""
from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from reprlib import repr as shortened
from typing import Any, NamedTuple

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
    Refused,
    RequestError,
    TooLargeError,
    UnavailableError,
)


class Data(Enum):
    """What has become of the data, in the words that every message has for it."""

    READ = ""  # only a read ends so
    UNCHANGED = "nothing was changed"  # to repeat the request is safe at any time
    UNKNOWN = "it may or may not be applied, now or later"  # safe under its Idempotency-Key only


class Then(Enum):
    """What a client does next."""

    PASS_ON = "the cluster has decided: every copy of the request is told the same"
    GIVE_UP = "no other node takes the request: it has to be changed, or an operator has to act"
    ASK_NEXT = "another node may take it; once all have refused, all are asked again"


class Meaning(NamedTuple):
    """Of one outcome. Texts begin with a small letter and have no full stop at their end."""

    http: int  # the status
    code: str  # in problem+json
    what: str  # what happened
    advice: str  # what to do
    error: type[Error] | None = RequestError  # of Store and Engine; None: they give a result
    data: Data = Data.UNCHANGED
    then: Then = Then.GIVE_UP
    wait_s: int = 0  # Retry-After; 0: waiting does not help
    status: str = ""  # the core's Status that tells it
    in_python: str = ""  # what to do, where a Python user does something else
    remote: type[Error] | None = None  # of Client, where it is not `error`
    headers: str = ""  # further ones, each with its line end

    @property
    def passes(self) -> bool:
        """Whether another attempt may have fared otherwise."""
        return self.then is Then.ASK_NEXT or self.wait_s > 0

    def detail(self, what: str = "") -> str:
        """For an HTTP user: sentences, but for the last full stop. `what`: said more exactly."""
        texts = what or self.what, self.data.value, self.advice
        return ". ".join(sentence(text) for text in texts if text)

    def message(self, what: str = "", advice: str = "") -> str:
        """For a Python user. Both may be said more exactly than the row says them."""
        rest = self.data.value, advice or self.in_python or self.advice
        return f"{what or self.what}: {'; '.join(text for text in rest if text)}"


def sentence(text: str) -> str:
    return text[:1].upper() + text[1:]


# By the name that the core's `Problem` has for it (dengine/_core/http/response.pxd). A row that only
# a Status leads to needs none there. Of rows with the same code, a client goes by the first.
OUTCOMES: dict[str, Meaning] = {
    # --------------------------------------------------------------- what the node did with it
    "NO_KEY": Meaning(
        404, "key_not_found", "there is no such key at this revision",
        "write it first if it should exist",
        error=None, data=Data.READ, then=Then.PASS_ON, status="MISSING",
        headers="Vary: Accept\r\n"),
    "NOT_CHANGED": Meaning(
        304, "not_changed", "the client has this version of the value", "use it",
        error=None, data=Data.READ, then=Then.PASS_ON),
    "CONFLICTED": Meaning(
        412, "conflict",
        "the condition does not hold: revision is the key's, 0 if it does not exist",
        "read the key again and decide anew",
        error=ConflictError, then=Then.PASS_ON, status="CONFLICT"),
    "PROPOSED_NOTHING": Meaning(
        503, "not_proposed", "no leader took this request before its deadline",
        "repeat it, under the same Idempotency-Key if it has one. If it lasts, `dengine status`"
        " says which nodes are missing",
        error=NotProposedError, then=Then.ASK_NEXT, wait_s=1, status="NOT_PROPOSED",
        in_python="repeating it is safe"),
    "OUTCOME_UNKNOWN": Meaning(
        504, "outcome_unknown", "the write was proposed but not confirmed before its deadline",
        "repeat it within 16 s of the first attempt, with the Idempotency-Key that it was sent"
        " with; without one, read the key first",
        error=OutcomeUnknownError, data=Data.UNKNOWN, then=Then.ASK_NEXT, status="UNKNOWN",
        in_python="read the key before you repeat it"),
    "NO_LEADER": Meaning(
        503, "unavailable", "no leader confirmed the read before its deadline",
        "repeat it, or read what this node has, with ?consistency=eventual",
        error=UnavailableError, data=Data.READ, then=Then.ASK_NEXT, wait_s=1, status="UNAVAILABLE",
        in_python="repeat it, or read what the node has, with consistency='eventual'"),
    "HAS_STOPPED": Meaning(
        503, "stopped", "this node has stopped, and did not begin this request", "use another node",
        error=ClosedError, then=Then.ASK_NEXT, wait_s=1, status="STOPPED",
        in_python="open it again", remote=NotProposedError),
    "DISK_FULL": Meaning(
        507, "no_space", "the disks of a majority of the nodes are full, or that of a node alone",
        "delete keys or make room (a node keeps enough free for one snapshot of its data), and"
        " repeat it; no restart is needed",
        error=NoSpaceError, wait_s=1, status="NO_SPACE"),
    "KEY_REUSED": Meaning(
        422, "idempotency_key_reused", "another request was sent under this Idempotency-Key",
        "use a new key for each new request, the same only to repeat one", status="MISMATCH"),
    "NO_MORE_KEYS": Meaning(
        503, "idempotency_full", "the node remembers as many Idempotency-Keys as it can",
        "repeat it later, or without one",
        error=NotProposedError, then=Then.ASK_NEXT, wait_s=1, status="KEYS_FULL"),
    "TOO_BUSY": Meaning(
        503, "overloaded",
        "this node has as much to do as limits.waiting_writes, waiting_bytes or waiting_reads let"
        " it take",
        "repeat it later",
        error=OverloadedError, then=Then.ASK_NEXT, wait_s=1, status="OVERLOADED"),
    "NO_MEMORY": Meaning(
        503, "overloaded", "the process of this node has no memory left for more data",
        "delete something, or let the process have more; reads and deletes go on",
        error=NoMemoryError, then=Then.ASK_NEXT, wait_s=1, status="NO_MEMORY",
        remote=OverloadedError),
    "NO_LEASE": Meaning(
        409, "lease_gone",
        "the lease on which a key was to be put has ended or has its 10,000 keys, or the lock that"
        " was named is not held any more",
        "make a new lease or take the lock again, and decide anew",
        error=LeaseLostError, then=Then.PASS_ON, status="LEASE_GONE",
        in_python="make a new lease or take the lock again, and decide anew"),
    "LOCK_KEY": Meaning(
        423, "lock_key", "the key belongs to a lock that is held or waited for",
        "skip keys that contain /lock@; to break the lock, end its lease",
        then=Then.PASS_ON, status="LOCK_KEY"),
    "REFUSED": Meaning(
        406, "refused", "a state machine refused the command", "decide anew",
        error=Refused, then=Then.PASS_ON),
    "TOO_MUCH_AT_ONCE": Meaning(
        413, "transaction_too_large",
        "the transaction would change more than 10,000 keys, read more than 100,000, or give more"
        " than 33 MiB (16 MiB below cluster level 3)",
        "divide it, or give its ranges a limit",
        error=TooLargeError, status="TOO_MUCH",
        in_python="divide it, or give its ranges a limit"),
    "NOT_A_NUMBER": Meaning(
        422, "no_number",
        "the value to which a number was to be added is no whole number, or the sum has more than"
        " 64 bits",
        "put a number there first", status="NO_NUMBER",
        in_python="put a number there first"),
    "NOT_UPGRADED": Meaning(
        501, "not_upgraded",
        "the cluster takes this operation only with all of its nodes, and some run an older version"
        " of dengine or are not connected",
        "`dengine status` names them: upgrade or start them, or remove them with `dengine member"
        " remove`; then repeat it",
        status="NOT_UPGRADED"),
    "TOO_MANY_CONNECTIONS": Meaning(
        503, "too_many_connections", "this node has http.max_connections open",
        "use another node, or repeat it later",
        error=OverloadedError, then=Then.ASK_NEXT, wait_s=1),
    "TOO_MANY_WATCHES": Meaning(
        503, "too_many_watches", "this node has watch.max_connections open watches",
        "use another node, or repeat it later",
        error=OverloadedError, then=Then.ASK_NEXT, wait_s=1),
    "TIMED_OUT": Meaning(
        408, "request_timeout", "the request did not arrive within http.header_timeout_ms",
        "send it again on a new connection; is its Content-Length larger than its body?",
        error=NotProposedError, then=Then.ASK_NEXT),
    # ---------------------------------------------------------------------- what is too large
    "BODY_TOO_LARGE": Meaning(
        413, "body_too_large", "the body is larger than http.max_body_bytes",
        "split it over several keys, or raise that limit and limits.value_bytes",
        error=TooLargeError),
    "KEY_TOO_LARGE": Meaning(
        413, "key_too_large", "the key is larger than limits.key_bytes", "use a shorter one",
        error=TooLargeError),
    "VALUE_TOO_LARGE": Meaning(
        413, "value_too_large", "the value is larger than limits.value_bytes",
        "split it over several keys, or raise that limit", error=TooLargeError,
        status="TOO_LARGE"),
    "LINE_TOO_LONG": Meaning(
        414, "target_too_long", "the request target is longer than http.max_line_bytes",
        "send a shorter one", error=TooLargeError),
    "HEADERS_TOO_LARGE": Meaning(
        431, "headers_too_large",
        "the headers are more than http.max_headers or http.max_header_bytes", "send fewer"),
    # ----------------------------------------------------------- what is wrong with the request
    "BAD_REQUEST": Meaning(
        400, "bad_request", "this is not a valid HTTP/1.1 request",
        "write spaces, and letters beyond ASCII, as %XX in the path; and begin the URL with http,"
        " this port knows no https"),
    "BAD_COMMAND": Meaning(
        400, "bad_command", "the request was encoded as a command that no node could apply",
        "please report this as a bug of dengine", status="MALFORMED"),
    "BAD_HOST": Meaning(
        400, "bad_host",
        "the Host header is missing, comes twice, or is no name or address with a port",
        "send one, such as Host: 127.0.0.1:8081"),
    "BAD_FRAMING": Meaning(
        400, "bad_framing", "the length of the body is in doubt",
        "send one Content-Length, or in HTTP/1.1 Transfer-Encoding: chunked, not both"),
    "BAD_VERSION": Meaning(
        400, "bad_version", "this is neither HTTP/1.1 nor HTTP/1.0", "use one of them"),
    "NO_UPGRADE": Meaning(
        400, "no_upgrade", "this port speaks plain HTTP/1.1 only", "repeat without CONNECT"),
    "BAD_TARGET": Meaning(
        400, "bad_target", "the request target is not a path with valid percent escapes",
        "escape each byte of the key that is not a letter, digit or one of -._~ as %XX"),
    "BAD_QUERY": Meaning(
        400, "bad_query", "what follows the ? in the path is unknown",
        "GET /kv/KEY takes one of ?consistency=linearizable, lease and eventual, GET /kv also the"
        " bounds of a range, and PUT /kv/KEY ttl, lease, lock and token. In a key write ? as %3F"),
    "BAD_JSON": Meaning(
        400, "bad_json", "the body is not what was expected",
        "send a JSON object with two strings, key and value"),
    "BAD_CONDITION": Meaning(
        400, "bad_condition", "a write takes one condition",
        'send If-Match: "N", with the revision N in its quotation marks; or If-Match: * if the key'
        " must exist; or If-None-Match: * if it must not"),
    "EMPTY_KEY": Meaning(
        400, "empty_key", "the key is empty",
        "name one: /kv/KEY, or key in the JSON of POST /kv"),
    "BAD_IDEMPOTENCY": Meaning(
        400, "bad_idempotency_key",
        "Idempotency-Key is not one value of 1 to 255 visible characters",
        "send a random one, a new one for each new request"),
    "PART_OF_VALUE": Meaning(
        400, "part_of_value",
        "the request has a Content-Range: its body is a part of a value only",
        "send the whole value, without Content-Range; with curl, without -C"),
    "CODED_BODY": Meaning(
        415, "unsupported_content_encoding",
        "the body is compressed, as its Content-Encoding says, and would be stored so",
        "send it as it is; or without Content-Encoding, if readers are to get the compressed bytes",
        headers="Accept-Encoding: identity\r\n"),
    "BAD_ORIGIN": Meaning(
        403, "bad_origin",
        "a web page of another address asked for this, or a browser under a name that is not known"
        " to be this node's",
        "ask from a program; or let the browser use the IP address of the node, or of the proxy"
        " that the page comes from; or add the name to http.names", error=AccessError),
    "NO_TOKEN": Meaning(
        401, "unauthorized", "this cluster answers only those whom it knows",
        "send a token, as Authorization: Bearer TOKEN; `dengine token new` makes one",
        error=AccessError, headers='WWW-Authenticate: Basic realm="dengine", charset="UTF-8"\r\n',
        in_python="give the client a token, with token= or in $DENGINE_ACCESS_TOKEN; `dengine token"
                  " new` makes one"),
    "FORBIDDEN": Meaning(
        403, "forbidden", "the token has not the right for this, or not for these keys",
        "use another one; `dengine token list` shows what each may do", error=AccessError),
    "NO_EXPECTATION": Meaning(
        417, "unknown_expectation", "the only expectation that can be met is 100-continue",
        "repeat without Expect"),
    "NOT_FOUND": Meaning(
        404, "not_found", "there is nothing at this path",
        "keys are at /kv/KEY, and POST /kv writes one; health checks and metrics are on the health"
        " port, http.health_port"),
    "NO_CHECK": Meaning(
        404, "not_found", "there is nothing at this path of the health port",
        "use /primary, /replica, /health, /ready or /metrics; keys are on the other port,"
        " http.port"),
    "METHOD_KV": Meaning(
        405, "method_not_allowed",
        "/kv takes GET and DELETE, of a range, and POST, which writes a key that is in its JSON",
        "name the key in the path for other methods: /kv/KEY",
        headers="Allow: DELETE, GET, HEAD, POST\r\n"),
    "METHOD_KEY": Meaning(
        405, "method_not_allowed", "a key takes GET, HEAD, PUT and DELETE",
        "use PUT to write this key, or POST to /kv without a key in the path",
        headers="Allow: GET, HEAD, PUT, DELETE\r\n"),
    "METHOD_HEALTH": Meaning(
        405, "method_not_allowed", "this path can only be read",
        "use one of the methods in Allow", headers="Allow: GET, HEAD\r\n"),
    "METHOD_ADMIN": Meaning(
        405, "method_not_allowed", "this path changes the cluster", "use POST",
        headers="Allow: POST\r\n"),
}


def told_by(statuses: Mapping[str, int]) -> dict[int, str]:
    """The core's numbers of all that it tells, each with the name of its row."""
    return {statuses[row.status]: name for name, row in OUTCOMES.items() if row.status}


def failure(name: str, stopped: Error | None = None, what: str = "") -> Error:
    """What a call of Store or Engine raises; `stopped`: the error that has stopped its node; `what`
    happened, where that is known more exactly than the row says it."""
    row = OUTCOMES[name]
    if row.error is None:
        raise LookupError(f"{name} is a result, not an error")
    if stopped is not None and row.error is ClosedError and not isinstance(stopped, ClosedError):
        error = stopped.again()
    elif stopped is not None and row.data is Data.UNKNOWN:
        what = f"the node stopped while this write was under way ({stopped})"
        error = row.error(row.message(what, f"open it again, and {row.in_python}"))
    else:
        error = row.error(row.message(what))
    error.outcome = name
    return error


def partly(deleted: int) -> Error:
    """For the deletion of a range that failed after some of its steps, which stay."""
    error = OutcomeUnknownError(OUTCOMES["OUTCOME_UNKNOWN"].message(
        f"{deleted} keys of the range were deleted, and a later step was not confirmed",
        "delete the range again"))
    error.outcome = "OUTCOME_UNKNOWN"
    return error


def conflict(key: bytes, wanted: int, revision: int) -> ConflictError:
    """For a write that was to be made only if `key` was at revision `wanted`; it is at another."""
    name = shortened(key.decode("utf-8", "backslashreplace"))
    if wanted == 0:
        what = f"the key {name} exists, at revision {revision}"
    elif revision == 0:
        what = f"the key {name} does not exist, it was to be at revision {wanted}"
    else:
        what = f"the key {name} is at revision {revision}, not at {wanted}"
    return ConflictError(OUTCOMES["CONFLICTED"].message(what), revision)


def unfenced(name: bytes, token: int, now: int | None = None) -> LeaseLostError:
    """For a write that was to be made only if a lock was held under that token. `now`: that of who
    holds it, 0: nobody does, None: not known."""
    held = {None: "", 0: ", but by nobody"}.get(now, f", but under {now}")
    return LeaseLostError(f"the lock {shortened(name.decode('utf-8', 'backslashreplace'))} is not "
                          f"held any more under its token {token}{held}: nothing was changed; stop "
                          "what this holder was doing, and take the lock again")


# ------------------------------------------------------------------------------ transactions
Steps = Sequence[Mapping[str, Any]]


class Outcome(NamedTuple):
    """Of a transaction. `succeeded`: all comparisons held, so `then` was done, else `otherwise`.

    `results` has what the call of each step's name gives. None: a node had applied this transaction
    before, and its answer was lost; what it read then is not known any more."""

    succeeded: bool
    revision: int
    results: list[Any] | None
