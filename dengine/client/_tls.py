"""TLS for a client: a socket that never waits, with what is said on it encrypted.

Decides when the handshake goes on, and what its failures are called. Whom to trust, and who this
client is, `dengine.client._auth` says.
"""
from __future__ import annotations

import socket
import ssl
from contextlib import suppress

from dengine._system.tls_errors import explain_tls_error

PIECE = 1 << 16  # bytes that are encrypted, or read, at once
# What a server says that did not take the client: then it has read no request.
REFUSED = ("CERTIFICATE", "UNKNOWN_CA", "ACCESS_DENIED", "HANDSHAKE_FAILURE")


class NotTaken(OSError):
    """The two sides did not agree on who they are."""

    unread = True  # what was sent meanwhile


class Secure:
    """Takes the place of a socket. As with that one, BlockingIOError means: not now."""

    reads = True  # it waits for the other side, also where something is to be sent

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, host: str) -> None:
        self.sock = sock
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_hostname=host)
        self.shaken = False
        self.rest = b""  # encrypted, and not yet taken by the socket
        self.taken = 0  # bytes of the caller that are in it

    def send(self, data: memoryview) -> int:
        """They count only when the socket has all that they became."""
        if not self.shaken:
            self.shake()
        if not self.taken:
            self.taken = self.tls.write(data[:PIECE])
        self.reads = False
        self.flush()
        taken, self.taken = self.taken, 0
        return taken

    def shake(self) -> None:
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                self.reads = False
                self.flush()
                self.reads = True
                self.fill()
            except ssl.SSLError as error:
                with suppress(OSError):
                    self.flush()  # it tells the other side why
                raise NotTaken(0, explain_tls_error(error)) from None
            else:
                self.shaken = True
                return

    def recv(self, _: int) -> bytes:
        """All that has come: what is decrypted and left here would wake nobody."""
        parts: list[bytes] = []
        while True:
            try:
                parts.append(self.tls.read(PIECE))
                if not parts[-1]:
                    return b"".join(parts)
            except ssl.SSLWantReadError:
                if parts:
                    return b"".join(parts)
                self.flush()
                self.fill()
            except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
                return b"".join(parts)
            except ssl.SSLError as error:
                if any(word in str(error.reason) for word in REFUSED):
                    raise NotTaken(0, explain_tls_error(error)) from None
                raise OSError(0, explain_tls_error(error)) from None

    def flush(self) -> None:
        self.rest += self.outgoing.read()
        while self.rest:
            self.rest = self.rest[self.sock.send(self.rest):]

    def fill(self) -> None:
        data = self.sock.recv(PIECE)
        if data:
            self.incoming.write(data)
        else:
            self.incoming.write_eof()

    # ------------------------------------------------------------------------- as of any socket
    def fileno(self) -> int:
        return self.sock.fileno()

    def close(self) -> None:
        self.sock.close()

    def shutdown(self, how: int) -> None:
        self.sock.shutdown(how)

    def setsockopt(self, level: int, option: int, value: bytes) -> None:
        self.sock.setsockopt(level, option, value)
