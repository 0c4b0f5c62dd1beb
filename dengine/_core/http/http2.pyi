from typing import Any

class ProtocolError(Exception):
    """The client violated HTTP/2, and the connection must be closed."""

class CompressedError(ValueError):
    """A message is compressed."""

class OversizedError(ValueError):
    """A message exceeds the limit."""

class Usage:
    """The bytes that the streams of all connections have buffered."""

    received: int
    unsent: int

class Stream:
    """One gRPC call, or another request. Once it is closed, its methods do nothing."""

    call: Any
    """For the user of this class; None at first."""
    @property
    def path(self) -> bytes: ...
    @property
    def authorization(self) -> bytes | None:
        """The `token` or `authorization` metadata."""
    @property
    def timeout(self) -> bytes | None:
        """The `grpc-timeout` header."""
    @property
    def headers(self) -> list[tuple[bytes, bytes]] | None:
        """The headers except `:path`, or None for a gRPC call."""
    @property
    def oversized(self) -> bool:
        """Whether the headers exceeded the limit, so that some were dropped."""
    @property
    def requires_leader(self) -> bool:
        """Whether the client sent etcd's `hasleader: true`."""
    @property
    def ended(self) -> bool:
        """Whether the client has sent all its messages."""
    @property
    def closed(self) -> bool:
        """Whether the response is complete, the stream was reset, or the connection is closed."""
    @property
    def unread(self) -> int:
        """The bytes received that `read` has not returned."""
    @property
    def unsent(self) -> int:
        """The bytes written that `Session.output` has not returned."""
    @property
    def sent(self) -> int:
        """The bytes written that `Session.output` has returned."""
    def read(self, max_bytes: int) -> bytes | None:
        """Return the next complete message. If there is none, allow the client to send more.

        Raises CompressedError and OversizedError.
        """
    def read_body(self) -> bytes:
        """Return the bytes received, regardless of messages, and allow the client to send more."""
    def start(self, headers: tuple[tuple[bytes, bytes], ...] | None = None) -> None:
        """Send the response headers (default: gRPC's) without waiting for the first message."""
    def write_body(self, data: bytes) -> None:
        """Send bytes as they are."""
    def write(self, pieces: list[bytes]) -> None:
        """Send one message. Raises OversizedError if it has 4 GiB or more."""
    def finish(self, code: int = 0, message: bytes = b"") -> None:
        """Send the status after the messages written so far. `message` must be percent-encoded.

        Outside gRPC, an error is a 503, or a reset if the response has started.
        """
    def reset(self) -> None:
        """Cancel the stream, dropping unsent messages."""

class Session:
    """One connection. Its length is the number of open streams."""

    def __init__(self, usage: Usage, max_streams: int, max_header_bytes: int) -> None: ...
    def __len__(self) -> int: ...
    @property
    def is_quiet(self) -> bool:
        """Whether it is waiting for input, and has nothing to send."""
    @property
    def ended(self) -> bool:
        """Whether there is nothing left to send or receive, so that the socket can be closed."""
    def receive(self, data: bytes) -> None:
        """Process input. Raises ProtocolError."""
    def output(self, max_bytes: int) -> bytes:
        """Return the frames to send, stopping after the one that reaches `max_bytes`."""
    def changes(self) -> list[Stream]:
        """Return the streams that have opened, received data, sent all their messages or closed
        since the last call."""
    def shut_down(self) -> None:
        """Accept no more streams, and end once the open ones are closed."""
    def close(self) -> None:
        """Close all streams and free the library's state."""
