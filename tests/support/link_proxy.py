"""A loopback TCP proxy for the connections that one node opens to another."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from queue import SimpleQueue


class LinkProxy:
    """Passes connections to a port, unless it is told to `close` or to `drop` them silently."""

    def __init__(self, target_port: int, delay_seconds: float = 0) -> None:
        """The delay applies to each direction, and does not limit the bandwidth."""
        self._delay_seconds = delay_seconds
        self._target = ("127.0.0.1", target_port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._mode = "pass"
        self._sockets: list[socket.socket] = []
        self._silent: set[socket.socket] = set()
        self._lock = threading.Lock()
        threading.Thread(target=self._accept, daemon=True).start()

    def set_mode(self, mode: str) -> None:
        """Connections that have lost bytes cannot continue, so leaving `drop` closes them."""
        with self._lock:
            if mode not in ("drop", self._mode):
                _shut_down(*self._sockets)
            self._mode = mode

    def silence(self) -> None:
        """Let the open connections lose all data and never end, as if a machine had died. New ones work."""
        with self._lock:
            self._silent.update(self._sockets)

    def stop(self) -> None:
        self.set_mode("close")
        _shut_down(self._listener)
        for sock in (self._listener, *self._sockets):
            sock.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                with self._lock:
                    self._connect(near)

    def _connect(self, near: socket.socket) -> None:
        far = socket.socket()
        if self._mode == "close" or far.connect_ex(self._target):
            near.close()
            far.close()
            return
        self._sockets += near, far
        for source, sink in ((near, far), (far, near)):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._copy, args=(source, sink), daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            for data in _delayed(source, self._delay_seconds) if self._delay_seconds else _received(source):
                if self._mode == "pass" and source not in self._silent:
                    sink.sendall(data)
        if self._mode == "pass" and source not in self._silent:
            _shut_down(source, sink)


def _received(source: socket.socket) -> Iterator[bytes]:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            yield data


def _delayed(source: socket.socket, seconds: float) -> Iterator[bytes]:
    queue: SimpleQueue[tuple[float, bytes] | None] = SimpleQueue()

    def receive() -> None:
        for data in _received(source):
            queue.put((time.monotonic() + seconds, data))
        queue.put(None)

    threading.Thread(target=receive, daemon=True).start()
    for due, data in iter(queue.get, None):
        time.sleep(max(0, due - time.monotonic()))
        yield data


def _shut_down(*sockets: socket.socket) -> None:
    for sock in sockets:
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)
