"""What the HTTP port answers until the node serves: that it lives, and is not ready.

To load its data a node may take minutes, in which its own thread does nothing else; and one that waits for its cluster
is no node yet. Whoever looks whether it lives (Kubernetes) would kill it. So a thread answers, one client at a time.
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

PATIENCE_SECONDS, MOST_READS = 0.5, 4
"""How long one client may take for a part of its request, and how many parts that may have."""
MOST_BYTES = 16 * 1024
LIVES = b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 3\r\nconnection: close\r\n\r\nok\n"
_WHY_NOT = json.dumps(
    {
        "type": "about:blank", "title": "Service Unavailable", "status": 503,
        "detail": "the node does not serve yet: it loads its data, or waits for its cluster",
    }
).encode()  # fmt: skip
IS_NOT_READY = (
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\n"
    b"content-length: %d\r\nconnection: close\r\n\r\n%b" % (len(_WHY_NOT), _WHY_NOT)
)


class EarlyAnswers:
    """Answers at some listeners, from now on until `stop`."""

    def __init__(self, listeners: Sequence[Listener], certificates: Certificates) -> None:
        self._listeners = {listener.socket.fileno(): listener for listener in listeners}
        self._certificates = certificates
        self._ended, self._end = os.pipe()
        threading.Thread(target=self._work, name="http", daemon=True).start()

    def stop(self) -> None:
        """Take no more clients; one that is being answered gets its answer."""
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
                    log.debug("a client of HTTP was not answered: %s", error)
        os.close(self._ended)

    def _answer(self, listener: Listener) -> None:
        """Answer the next client. Raises OSError."""
        sock, _ = listener.socket.accept()
        sock.settimeout(PATIENCE_SECONDS)
        if listener.tls:
            sock = self._certificates.server.wrap_socket(sock, server_side=True)
        with sock:
            request = b""
            for _ in range(MOST_READS):
                request += sock.recv(MOST_BYTES)
                if b"\r\n\r\n" in request:
                    break
            sock.sendall(LIVES if request.split(b" ", 2)[1:2] == [b"/livez"] else IS_NOT_READY)
            sock.shutdown(socket.SHUT_WR)
