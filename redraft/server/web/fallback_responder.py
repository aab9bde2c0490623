"""Answers HTTP requests while the event loop cannot: alive, but not ready.

Loading data, a runaway script or a hung disk can block the main thread for minutes, and a node waiting for its cluster
has no event loop yet. A failed liveness probe would make Kubernetes kill it, so a thread answers meanwhile, one client
at a time.
"""

from __future__ import annotations

import logging
import os
import select
import socket
import threading
from collections.abc import Sequence
from http import HTTPStatus

from starlette.responses import PlainTextResponse, Response

from redraft.http.problems import Problem
from redraft.http.rendering import ASSETS, render_asset
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener

log = logging.getLogger("redraft.http")

TIMEOUT_SECONDS, MAX_READS = 0.5, 4
"""Timeout per read, and maximum reads per request."""
MAX_BYTES = 16 * 1024
STARTING = "the node is starting: loading its data or waiting for its cluster"
BUSY = "the node is busy running a script; wait, or send SCRIPT KILL or FUNCTION KILL to its Redis port"
HUNG_DISK = "the disk does not respond, and blocks the event loop"


class FallbackResponder:
    """Answers requests on the listeners from construction until `stop`."""

    def __init__(self, listeners: Sequence[Listener], certificates: Certificates, reason: str) -> None:
        self._problem = Problem(503, reason)
        self._listeners = {listener.socket.fileno(): listener for listener in listeners}
        self._certificates = certificates
        self._ended, self._end = os.pipe()
        threading.Thread(target=self._work, name="http", daemon=True).start()

    def stop(self) -> None:
        """Stop accepting connections. A request in progress is still answered."""
        if self._end >= 0:
            os.close(self._end)
            self._end = -1

    def _work(self) -> None:
        waiting = select.poll()
        for fd in (*self._listeners, self._ended):
            waiting.register(fd, select.POLLIN)
        while self._ended not in (ready := [fd for fd, _ in waiting.poll()]):
            for fd in ready:
                try:
                    self._answer(self._listeners[fd])
                except OSError as error:
                    log.debug("could not answer an HTTP request outside the event loop: %s", error)
        os.close(self._ended)

    def _answer(self, listener: Listener) -> None:
        """Answer the next client. Raises OSError."""
        sock, _ = listener.socket.accept()
        sock.settimeout(TIMEOUT_SECONDS)
        if listener.tls:
            sock = self._certificates.server.wrap_socket(sock, server_side=True)
        with sock:
            request = b""
            for _ in range(MAX_READS):
                request += sock.recv(MAX_BYTES)
                if b"\r\n\r\n" in request:
                    break
            path = request.partition(b" ")[2].partition(b" ")[0].partition(b"?")[0]
            sock.sendall(_serialize(self._response(path.decode("latin-1"))))
            sock.shutdown(socket.SHUT_WR)

    def _response(self, path: str) -> Response:
        if path == "/livez":
            return PlainTextResponse("ok\n")
        return render_asset(path) if path in ASSETS else self._problem.response(path)


def _serialize(response: Response) -> bytes:
    status = HTTPStatus(response.status_code)
    headers = [b"%b: %b" % pair for pair in response.raw_headers]
    lines = [b"HTTP/1.1 %d %b" % (status, status.phrase.encode()), *headers, b"connection: close", b"", response.body]
    return b"\r\n".join(lines)
