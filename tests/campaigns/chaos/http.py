"""A small asyncio HTTP/1.1 client that sends one request at a time on a persistent connection.

Recording a history requires knowing whether a request was sent. `NotSent` means that no byte was
sent. After any other OSError or TimeoutError, the server may have executed the request.
"""

import asyncio
import contextlib
from dataclasses import dataclass

BODY_BYTES = 4 << 20


class NotSent(OSError):
    """The connection could not be established."""


@dataclass(frozen=True)
class Response:
    status: int
    headers: dict[str, str]  # names in lower case
    body: bytes


class Connection:
    """A connection to one port, opened on demand and closed after any failure."""

    def __init__(self, host: str, port: int) -> None:
        self.host, self.port = host, port
        self.reader: asyncio.StreamReader | None = None
        self.writer: asyncio.StreamWriter | None = None

    async def request(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        *,
        within_s: float,
    ) -> Response:
        """Return the response, or close the connection and raise NotSent or another OSError."""
        lines = "".join(f"{k}: {v}\r\n" for k, v in (headers or {}).items())
        head = (
            f"{method} {path} HTTP/1.1\r\nHost: {self.host}\r\n{lines}"
            f"Content-Length: {len(body)}\r\n\r\n"
        )
        sent = False
        try:
            async with asyncio.timeout(within_s):
                if self.writer is None or self.writer.is_closing() or self.is_stale():
                    self.close()
                    self.reader, self.writer = await asyncio.open_connection(self.host, self.port)
                sent = True
                self.writer.write(head.encode() + body)
                return await self.read_response()
        except (OSError, TimeoutError, ValueError, EOFError) as error:
            self.close()
            if not sent:
                raise NotSent(str(error)) from error
            if isinstance(error, OSError | TimeoutError):
                raise
            raise OSError(f"no response: {error!r}") from error
        except BaseException:
            self.close()
            raise

    def is_stale(self) -> bool:
        """Return whether the server closed the idle connection."""
        return self.reader is None or self.reader.at_eof()

    async def read_response(self) -> Response:
        assert self.reader is not None
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
        headers = {}
        for line in head[1:]:
            name, _, value = line.partition(":")
            headers[name.strip().lower()] = value.strip()
        size = int(headers.get("content-length", 0))
        if size > BODY_BYTES:
            raise ValueError("response too large")
        body = await self.reader.readexactly(size)
        if headers.get("connection", "").lower() == "close":
            self.close()
        return Response(int(head[0].split()[1]), headers, body)

    def close(self) -> None:
        if self.writer is not None:
            with contextlib.suppress(OSError, RuntimeError):
                self.writer.transport.abort()
        self.reader = self.writer = None
