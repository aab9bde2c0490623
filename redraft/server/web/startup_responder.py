"""Answers HTTP probes during startup: alive, but not ready.

Loading data can block the main thread for minutes, and a node waiting for its cluster has no event loop yet. A failed
liveness probe would make Kubernetes kill it, so a thread answers meanwhile, one client at a time.
"""

from __future__ import annotations

import json
import logging
import os
import select
import socket
import threading
from collections.abc import Sequence

from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener

log = logging.getLogger("redraft.http")

TIMEOUT_SECONDS, MAX_READS = 0.5, 4
"""Timeout per read, and maximum reads per request."""
MAX_BYTES = 16 * 1024
LIVE_RESPONSE = b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 3\r\nconnection: close\r\n\r\nok\n"
_NOT_READY_BODY = json.dumps(
    {
        "type": "about:blank", "title": "Service Unavailable", "status": 503,
        "detail": "the node is starting: loading its data or waiting for its cluster",
    }
).encode()  # fmt: skip
NOT_READY_RESPONSE = (
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\n"
    b"content-length: %d\r\nconnection: close\r\n\r\n%b" % (len(_NOT_READY_BODY), _NOT_READY_BODY)
)


class StartupResponder:
    """Answers probes on the listeners from construction until `stop`."""

    def __init__(self, listeners: Sequence[Listener], certificates: Certificates) -> None:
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
                    log.debug("could not answer an HTTP request during startup: %s", error)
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
            sock.sendall(LIVE_RESPONSE if request.split(b" ", 2)[1:2] == [b"/livez"] else NOT_READY_RESPONSE)
            sock.shutdown(socket.SHUT_WR)
