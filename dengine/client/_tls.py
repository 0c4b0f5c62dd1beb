"""Non-blocking TLS for clients, on memory BIOs. The certificates are loaded in _auth.py."""

from __future__ import annotations

import socket
import ssl

from dengine._model.interrupts import ignoring
from dengine._system.tls_errors import explain_tls_error

CHUNK_BYTES = 1 << 16  # bytes to encrypt or read at a time
RECORD_BYTES = 1 << 14  # the most plaintext that one TLS record holds
# Alerts with which a server rejects the client. It has read no request in that case.
REJECTION_ALERTS = ("CERTIFICATE", "UNKNOWN_CA", "ACCESS_DENIED", "HANDSHAKE_FAILURE")


class HandshakeError(OSError):
    """The TLS handshake failed, or the server rejected the client."""

    unread = True  # the server has not read the request


class TlsSocket:
    """A TLS connection with the interface of a non-blocking socket, including BlockingIOError."""

    reads = True  # it needs data from the server before it can send
    has_ended = False  # the server has closed its side of TLS, though perhaps not of TCP

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, host: str) -> None:
        self.sock = sock
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_hostname=host)
        self.connected = False
        self.pending = b""  # ciphertext that the socket has not accepted yet
        self.pending_bytes = 0  # the number of plaintext bytes that it represents
        self.fileno = sock.fileno
        self.close = sock.close
        self.shutdown = sock.shutdown
        self.getsockopt = sock.getsockopt
        self.setsockopt = sock.setsockopt

    def send(self, data: bytes | memoryview) -> int:
        """Send data. Bytes count as sent only once the socket has all of their ciphertext."""
        if not self.connected:
            self.handshake()
        if not self.pending_bytes:
            self.pending_bytes = self.tls.write(data[:CHUNK_BYTES])
        self.reads = False
        self.flush()
        pending_bytes, self.pending_bytes = self.pending_bytes, 0
        return pending_bytes

    def handshake(self) -> None:
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                self.reads = False
                self.flush()
                self.reads = True
                self.fill()
            except ssl.SSLError as error:
                with ignoring(OSError):
                    self.flush()  # sends the alert to the server
                raise HandshakeError(0, explain_tls_error(error)) from None
            else:
                self.connected = True
                return

    def recv(self, _: int) -> bytes:
        """Return all available plaintext, since poll would not report any that stays buffered."""
        parts: list[bytes] = []
        if not (self.incoming.pending or self.pending or self.has_ended):
            # Fill the buffer first, because an SSLWantReadError costs more than the read.
            self.fill()
        while True:
            try:
                parts.append(self.tls.read(RECORD_BYTES))
                self.has_ended = not parts[-1]
                if self.has_ended or not self.incoming.pending:
                    return b"".join(parts)
            except ssl.SSLWantReadError:
                if parts:
                    return b"".join(parts)
                self.flush()
                self.fill()
            except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
                self.has_ended = True
                return b"".join(parts)
            except ssl.SSLError as error:
                if any(word in str(error.reason) for word in REJECTION_ALERTS):
                    raise HandshakeError(0, explain_tls_error(error)) from None
                raise OSError(0, explain_tls_error(error)) from None

    def flush(self) -> None:
        self.pending += self.outgoing.read()
        while self.pending:
            self.pending = self.pending[self.sock.send(self.pending) :]

    def fill(self) -> None:
        data = self.sock.recv(CHUNK_BYTES)
        if data:
            self.incoming.write(data)
        else:
            self.incoming.write_eof()
