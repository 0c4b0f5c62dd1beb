import asyncio
from collections.abc import Callable, Coroutine, Mapping, Set
from socket import socket

from dengine._core.http.access import Caller, Guard
from dengine._core.node.driver import Driver

_Respond = Callable[["ResponseWriter"], Coroutine[None, None, None]]
# A completed request: time its head was parsed, method, target, headers, time of the response (both
# in Unix ns), status (0 if none was sent), code, microseconds a write waited for its commit, peer
# address, and whether TLS was used.
_Trace = tuple[int, bytes, bytes, list[tuple[bytes, bytes]], int, int, str, int, object, bool]

class ResponseWriter:
    """A handler's output channel. After the client disconnects, the handler's task is cancelled
    and all methods do nothing."""

    body: bytes
    """The request body."""
    is_http10: bool
    """Whether the request is HTTP/1.0, so that closing the connection ends a streamed response."""
    caller: Caller
    """The authenticated caller."""
    authorization: bytes | None
    """The Authorization header, if any."""
    started: bool
    """Whether part of the response has been written."""
    stopping: bool
    """Whether the task was cancelled for shutdown and should finish the response cleanly."""

    @property
    def head_only(self) -> bool:
        """Whether this is a HEAD request."""

    @property
    def closes(self) -> bool:
        """Whether the response must carry Connection: close."""

    @property
    def cluster(self) -> str | None:
        """The Dengine-Cluster header that the response must carry, if any."""

    @property
    def is_late(self) -> bool:
        """Whether a write with an Idempotency-Key may be too old to be recognized as a retry."""

    @property
    def expires_ms(self) -> int:
        """The replicated time from which such a write must not be proposed, or 0."""

    @property
    def peer(self) -> str:
        """The client's address as seen by this node."""

    @property
    def secure(self) -> bool:
        """Whether the client's connection uses TLS."""

    def current_caller(self) -> Caller:
        """Authenticate again, against the current token records."""

    def refuse_if_expired(self) -> bool:
        """Refuse the request if its Dengine-Deadline has passed by now, and return whether so."""
    def write(self, data: bytes) -> None:
        """Write part of the response."""

    def writable(self) -> asyncio.Future[None] | None:
        """Return a future to await before the next `write`, or None if there is no need to wait."""

    def finish(self, response: object) -> None:
        """Write a complete Response."""

    def end(self, last: bytes, status: int, code: str) -> None:
        """Write the last bytes of the response, and count it under this status and code."""

    def count(self, calls: Mapping[tuple[str, int, str], int]) -> None:
        """Count the calls that a client has combined in this request."""

    def send_problem(self, problem: int) -> None:
        """Respond with a predefined problem. Nothing may have been written yet."""

    def abort(self) -> None:
        """Abort the connection, so that the client notices that the response is incomplete."""

    def mark_endless(self) -> bool:
        """Mark the response as endless: it ends when the client half-closes or the server stops.
        The connection closes afterwards, unless more requests are already pipelined. Return False
        if the server is already stopping."""

    def cancel_on_disconnect(self) -> bool:
        """Cancel this long-running handler if the client half-closes or the server stops. Return
        False if the server is already stopping."""

    def reset_on_close(self, on: bool) -> None:
        """Set whether closing the socket sends a reset, so that truncation appears as an error."""

class Connection(asyncio.Protocol):
    """One client connection, created by `HttpServer`."""

class HttpServer:
    """A protocol factory for `loop.create_server` that enforces limits across its connections.

    Create it inside the running loop that will serve it. Without a driver it does not serve keys.
    `find` returns the handler, by method, target and headers, for requests that compiled code does
    not serve. With `single_request`, each connection gets one request of at most `max_header_bytes`
    including the body, within `idle_timeout_ms`. With a `guard`, requests must be authenticated.
    `stalled_timeout_ms` applies to clients that stop reading; 0 means the idle timeout. `trace`
    receives batches of completed requests. Large values count in `memory`, a ResponseMemory.
    """

    translate: Callable[[int, str], tuple[int, bytes]] | None
    """For ports that use another protocol: converts a problem's status and detail to the status
    and JSON body that its clients expect."""

    def __init__(
        self,
        driver: Driver | None,
        *,
        find: Callable[[bytes, bytes, list[tuple[bytes, bytes]]], _Respond | None] | None = None,
        memory: object = None,
        on_refusal: Callable[[str, str, str, str, bytes], object] | None = None,
        on_large: Callable[[int, str, str, str, bytes], object] | None = None,
        single_request: bool = False,
        default_policy: int = 0,
        request_timeout_us: int = 5_000_000,
        idle_timeout_ms: int = 60_000,
        header_timeout_ms: int = 10_000,
        stalled_timeout_ms: int = 0,
        max_connections: int = 1024,
        max_pipeline: int = 64,
        max_line_bytes: int = 16_384,
        max_header_bytes: int = 32_768,
        max_headers: int = 64,
        max_body_bytes: int = 1_572_864,
        max_key_bytes: int = 4096,
        max_value_bytes: int = 1_048_576,
        waiting_bytes: int = 67_108_864,
        late_ms: int = 18_000,
        expires_after_ms: int = ...,
        grace_ms: int = 1000,
        names: Set[str] = frozenset(),
        guard: Guard | None = None,
        trace: Callable[[list[_Trace]], object] | None = None,
    ) -> None: ...
    def __call__(self) -> Connection: ...
    @property
    def connections(self) -> int:
        """The number of open connections."""

    def sockets(self) -> list[socket]:
        """Return the sockets of the open connections."""

    def requests(self) -> dict[tuple[str, int, str], int]:
        """Return response counts by (route, HTTP status, code). The code for 200 is "ok"."""

    def drain(self) -> asyncio.Future[None]:
        """Close each connection after its next response, and idle ones after a grace period. The
        future resolves when none is left."""

    def close(self) -> None:
        """Abort all connections."""
