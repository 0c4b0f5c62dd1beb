import asyncio
from collections.abc import Callable, Coroutine, Set
from socket import socket

from dengine._core.http.access import Guard, Holder
from dengine._core.node.driver import Driver

_Respond = Callable[["Reply"], Coroutine[None, None, None]]
# Of one request: when its head was complete, method, target, headers; when it was answered, both as
# nanoseconds since 1970; status, 0: none was sent; code; microseconds that a write waited for its
# commit; who asked, as the socket names it; over TLS?
_Ended = tuple[int, bytes, bytes, list[tuple[bytes, bytes]], int, int, str, int, object, bool]

class Reply:
    """The way of a handler's answer to its client. Once the client has gone nothing here does
    anything, and the task that answers is cancelled."""

    body: bytes
    """Of the request."""
    old: bool
    """The request is HTTP/1.0, which knows no chunks: the end of the connection ends the answer."""
    holder: Holder
    """Who asks, and what he may do."""
    authorization: bytes | None
    """What he said to be known."""
    begun: bool
    """Something was written."""
    stopping: bool
    """The server has cancelled the task because it stops: the answer ends in an orderly way."""

    @property
    def bare(self) -> bool:
        """The request is a HEAD."""

    @property
    def closes(self) -> bool:
        """The answer is the last one of its connection, and has to say so."""

    @property
    def peer(self) -> str:
        """The address of the client, as this node sees it."""

    def who(self) -> Holder:
        """Who asks, as the tokens are now."""

    def write(self, data: bytes) -> None:
        """Writes a part of the answer."""

    def room(self) -> asyncio.Future[None] | None:
        """What to wait for before the next `write`; None: the client takes more now."""

    def end(self, last: bytes, status: int, code: str) -> None:
        """Writes the end of the answer, which is counted under this status and code."""

    def refuse(self, problem: int) -> None:
        """Answers with a row of the table of problems; nothing was written before."""

    def drop(self) -> None:
        """Cuts the connection off, so that the client notices that something is missing."""

    def lasts(self) -> bool:
        """Says that the answer has no end of its own: it ends when the client closes its half of
        the connection, and when the server stops. It is the last one of its connection, unless more
        was asked already. False: the server stops."""

    def ends_with_client(self) -> bool:
        """Says that the answer may be long in coming: nobody makes it any more when the client has
        closed its half of the connection, or the server stops. False: it does."""

    def reset_if_lost(self, on: bool) -> None:
        """Whether a connection that is cut off looks to the client like an error, not an end."""

class Connection(asyncio.Protocol):
    """One client; `HttpServer` makes it."""

class HttpServer:
    """A protocol factory for `loop.create_server`, with the limits of all its connections.

    It is made inside the running loop that serves it. Without a turn it has no keys. `find` gives
    what answers a request that compiled code does not serve, by method, target and headers. A
    `brief` server takes one request per connection, of `max_header_bytes` with its body and within
    `idle_timeout_ms`. With a `guard` only those are answered whom it knows.
    `stalled_timeout_ms` is for a client that reads nothing; 0: as long as an idle one. `trace` is
    told of the requests that were answered, many at once.
    """

    reword: Callable[[int, str], tuple[int, bytes]] | None
    """For a port of another protocol: turns the status and the detail of a problem into the status
    and the JSON body that its clients expect."""

    def __init__(
        self,
        driver: Driver | None,
        *,
        find: Callable[[bytes, bytes, list[tuple[bytes, bytes]]], _Respond | None] | None = None,
        brief: bool = False,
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
        grace_ms: int = 1000,
        names: Set[str] = frozenset(),
        guard: Guard | None = None,
        trace: Callable[[list[_Ended]], object] | None = None,
    ) -> None: ...
    def __call__(self) -> Connection: ...
    @property
    def connections(self) -> int:
        """Open connections."""

    def sockets(self) -> list[socket]:
        """Of the open connections."""

    def requests(self) -> dict[tuple[str, int, str], int]:
        """Answers since the start by (route, HTTP status, code); code is "ok" for 200."""

    def tell_traces(self) -> None:
        """Tells `trace`; the event loop calls it."""

    def drain(self) -> asyncio.Future[None]:
        """Ends each connection with its next answer, which says so, and after a short time those
        that ask nothing; done when none is left."""

    def end_grace(self) -> None:
        """Closes what is idle; the timer of `drain` calls it."""

    def close(self) -> None:
        """Drops all connections."""

    def sweep(self) -> None:
        """Ends what took too long; the server's own timer calls it."""

    def flush(self) -> None:
        """Writes the answers that have come; the event loop calls it."""
