"""TLS on a non-blocking socket, behind the plain socket interface.

`send` and `recv` raise BlockingIOError instead of waiting, and another OSError on failure. The reactor therefore has
one code path for both kinds, with no overhead for plain connections.

The implementation uses `ssl.MemoryBIO` rather than `ssl.SSLSocket`. In an echo server both take 30 to 34 µs of CPU per
unpipelined request: two extra copies offset SSLSocket's second read per record. Large values take a quarter to a third
less CPU (1.0 to 1.1 GB/s against 0.75 to 0.9), because each system call moves 256 KiB instead of one record. Also, a
read never waits for writability, nor a write for readability.

Invariants:
* All received data is decrypted immediately, so no input hides from the level-triggered epoll. The exception is data
  that arrives with the end of the handshake, which the next `recv` returns.
* After `send` raises BlockingIOError, the caller retries with the same bytes, as with SSL_write. They are already
  encrypted, and are reported as sent once fully written.
* Renegotiation is off (`certificates`). A TLS 1.3 KeyUpdate is answered by the next `send`.
"""

from __future__ import annotations

import errno
import logging
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

log = logging.getLogger("redraft.tls")

RECORD_BYTES = 16 * 1024
"""Maximum plaintext size of a TLS record."""
RECEIVE_BYTES = 256 * 1024
SEND_BYTES = 256 * 1024
"""Maximum plaintext encrypted per call, about half a millisecond of work."""
MAX_KEY_UPDATE_BYTES = 64 * 1024
"""Limit on buffered KeyUpdate responses, for a peer that requests them without reading."""

_received = memoryview(bytearray(RECEIVE_BYTES))
"""Scratch buffer for received ciphertext, shared because all sockets run on one thread."""


class TlsError(OSError):
    """A TLS protocol error or a failed certificate verification."""

    def __str__(self) -> str:
        return str(self.strerror)


class TlsSocket:
    """A socket with TLS on top. `do_handshake` must have returned before `send` and `recv` are called."""

    __slots__ = (
        "_encrypted",
        "_handshake_done",
        "_incoming",
        "_object",
        "_outgoing",
        "_read",
        "_unreported_bytes",
        "_write",
        "socket",
    )

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, *, server_side: bool) -> None:
        self.socket = sock
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._object = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        self._read = self._object.read
        self._write = self._object.write
        self._encrypted = memoryview(b"")
        """Ciphertext not yet written to the socket."""
        self._unreported_bytes = 0
        """Plaintext bytes in `_encrypted` that `send` has not yet reported as sent."""
        self._handshake_done = False

    def fileno(self) -> int:
        """The socket's descriptor."""
        return self.socket.fileno()

    def wants_to_write(self) -> bool:
        """Whether ciphertext is waiting for the socket to become writable."""
        return bool(self._encrypted)

    def do_handshake(self) -> None:
        """Advance the handshake. Raises BlockingIOError until it is complete, and OSError on failure."""
        while not self._handshake_done:
            try:
                self._object.do_handshake()
                self._handshake_done = True
            except ssl.SSLWantReadError:
                self._flush()
                self._receive()
            except ssl.SSLError as error:
                self._send_alert()
                raise _to_tls_error(error) from error
        self._flush()

    def recv(self, _size: int, /) -> bytes:
        """Return the available plaintext, or empty bytes at EOF. Raises BlockingIOError, OSError.

        The size is ignored, because epoll would not report data left in the TLS buffers.
        """
        try:
            ended = not self._receive(allow_eof=True)
        except BlockingIOError:
            if not self._incoming.pending:
                raise
            ended = False
        pieces: list[bytes] = []
        try:
            # A record is read whole, so nothing is left in the SSL object itself.
            while self._incoming.pending:
                piece = self._read(RECORD_BYTES)
                if not piece:
                    ended = True
                    # Make epoll report the EOF again, in case this call returns data.
                    self._stop_receiving()
                    break
                pieces.append(piece)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._send_alert()
            raise _to_tls_error(error) from error
        if self._outgoing.pending > MAX_KEY_UPDATE_BYTES:
            raise TlsError(errno.EPROTO, "the peer requests key updates without reading")
        if not pieces and not ended:
            raise BlockingIOError(errno.EAGAIN, "incomplete TLS record")
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def send(self, data: bytes | memoryview, /) -> int:
        """Send a prefix of `data` and return its length. Raises BlockingIOError, OSError."""
        if self._encrypted:
            self._flush()
            if self._unreported_bytes:
                taken, self._unreported_bytes = self._unreported_bytes, 0
                return taken
        try:
            taken = self._write(data) if len(data) <= RECORD_BYTES else self._encrypt(memoryview(data)[:SEND_BYTES])
        except ssl.SSLError as error:
            raise _to_tls_error(error) from error
        self._unreported_bytes = taken
        self._flush()
        self._unreported_bytes = 0
        return taken

    def sendmsg(self, pieces: Iterable[memoryview], /) -> int:
        """Send the buffers in order and return the number of bytes sent. Raises BlockingIOError, OSError."""
        total = 0
        try:
            for piece in pieces:
                sent = self.send(piece)
                total += sent
                if sent < len(piece) or total >= SEND_BYTES:
                    break
        except BlockingIOError:
            if not total:
                raise
        return total

    def close(self) -> None:
        """Send close_notify if possible, then close the socket."""
        if self._handshake_done and not self._encrypted:
            # Do not wait for the peer's close_notify, although OpenSSL expects it.
            with suppress(ssl.SSLError):
                self._object.unwrap()
            self._send_alert()
        self.socket.close()

    def check(self) -> None:
        """Assert the invariants."""
        assert self._unreported_bytes == 0 or self._encrypted, "sent bytes were not reported"
        assert self._handshake_done or self._unreported_bytes == 0

    def _receive(self, *, allow_eof: bool = False) -> int:
        """Read ciphertext into the BIO and return its size. Raises BlockingIOError, OSError."""
        size = self.socket.recv_into(_received)
        if size:
            self._incoming.write(_received[:size])
        elif not allow_eof:
            raise ConnectionResetError(errno.ECONNRESET, "connection closed during the TLS handshake")
        return size

    def _encrypt(self, data: memoryview) -> int:
        taken = 0
        while taken < len(data):
            taken += self._write(data[taken : taken + RECORD_BYTES])
        return taken

    def _flush(self) -> None:
        """Write the pending ciphertext. Raises BlockingIOError if some remains, or OSError."""
        if self._outgoing.pending:
            fresh = self._outgoing.read()
            self._encrypted = memoryview(b"".join((self._encrypted, fresh)) if self._encrypted else fresh)
        while self._encrypted:
            self._encrypted = self._encrypted[self.socket.send(self._encrypted) :]

    def _stop_receiving(self) -> None:
        try:
            self.socket.shutdown(socket.SHUT_RD)
        except OSError as error:
            if error.errno != errno.ENOTCONN:
                raise

    def _send_alert(self) -> None:
        """Send a pending TLS alert, best effort; the peer sees EOF in any case."""
        alert = self._outgoing.read()
        if alert and not self._encrypted:
            try:
                self.socket.send(alert)
            except OSError as error:
                log.debug("could not send a TLS alert: %s", error)


class PeekableTlsSocket(TlsSocket):
    """A TLS socket whose first plaintext can be inspected without consuming it. epoll does not report peeked bytes, so
    the next owner calls `recv` once unprompted, as after any handshake."""

    _peeked = b""

    def peek(self) -> bytes:
        """Advance the handshake, and return the first bytes received. Raises BlockingIOError, OSError."""
        self.do_handshake()
        self._peeked = self.recv(RECEIVE_BYTES)
        return self._peeked

    def recv(self, size: int, /) -> bytes:
        """As `TlsSocket.recv`, starting with the peeked bytes."""
        peeked, self._peeked = self._peeked, b""
        return peeked or super().recv(size)


def _to_tls_error(error: ssl.SSLError) -> TlsError:
    """Convert an SSLError, whose error number could be mistaken for a socket's errno."""
    detail: Any = getattr(error, "verify_message", None) or error.reason or error
    return TlsError(errno.EPROTO, f"TLS: {detail}".replace("_", " ").lower().replace("tls: ", "TLS: ", 1))
