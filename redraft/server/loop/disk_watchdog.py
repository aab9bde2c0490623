"""Threads that notice a hung disk where the event loop cannot (`node.loop.disk_stall`).

An idle member writes nothing, so it would learn of the failure only from a client's write. One thread therefore probes
the disk with a small fsync, several times per `node-stall-timeout`.

On a fast disk the event loop fsyncs by itself, and hangs with it. The other thread then shuts down all connections,
which tells their clients that the outcome is unknown, and answers new ones with an error. It touches no state of the
node, which finds the connections closed if it ever continues. It needs the GIL, which an fsync releases.
"""

from __future__ import annotations

import logging
import os
import socket
import tempfile
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from pathlib import Path

from redraft.error_codes import DISK_HUNG
from redraft.node.base.disk_state import PROBE, SLOW_SYNC_NS
from redraft.node.node import Node
from redraft.server.loop.reactor import Reactor
from redraft.server.net.connection import RECEIVE_BYTES, Listener
from redraft.server.net.tls import TlsSocket

log = logging.getLogger("redraft.server")

PROBES_PER_TIMEOUT = 4
MAX_INTERVAL_SECONDS = 10.0
"""Bounds the delay before a lower `node-stall-timeout` applies."""
CONFIRM_SECONDS = 1.0
"""The loop counts as blocked if it runs no tick in this time, also after the process was stopped by a signal."""
POLL_SECONDS = 0.05


class DiskWatchdog:
    """Runs both threads for the duration of a `with` block."""

    def __init__(
        self, node: Node, reactor: Reactor, directory: Path, refusing_http: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._node = node
        self._reactor = reactor
        self._directory = directory
        self._refusing_http = refusing_http
        self._stopped = threading.Event()
        self._watcher = threading.Thread(target=self._watch, name="disk watchdog", daemon=True)

    def __enter__(self) -> None:
        threading.Thread(target=self._probe, name="disk probe", daemon=True).start()
        self._watcher.start()

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._watcher.join()  # the other one may be hanging

    def _interval_seconds(self) -> float:
        return min(MAX_INTERVAL_SECONDS, self._node.settings.node_stall_timeout / 1000 / PROBES_PER_TIMEOUT)

    def _probe(self) -> None:
        node = self._node
        while not self._stopped.wait(self._interval_seconds()):
            if len(node.config.metadata.nodes) < 2:
                continue  # no other node could take over
            began_ns = node.disk.began_ns
            began_ns[PROBE] = node.clock.monotonic_ns()
            # An error, such as a full disk, is a response too.
            with suppress(OSError), tempfile.TemporaryFile(buffering=0, dir=self._directory) as file:
                file.write(b"\0")
                os.fdatasync(file.fileno())
            if node.clock.monotonic_ns() - began_ns[PROBE] > SLOW_SYNC_NS:
                node.disk.has_synced_slowly = True
            began_ns[PROBE] = 0

    def _watch(self) -> None:
        counters = self._node.stats.counters
        while not self._stopped.wait(max(0, min(self._interval_seconds(), self._seconds_to_timeout()))):
            if self._seconds_to_timeout() <= 0:
                ticks = counters.ticks
                self._reactor.wake()
                self._stopped.wait(CONFIRM_SECONDS)
                if self._is_blocked(ticks):
                    with self._refusing_http():
                        self._shed_clients(ticks)

    def _is_blocked(self, ticks: int) -> bool:
        """Whether the disk hangs, and the loop has completed no more than this number of ticks."""
        is_ticking = self._node.stats.counters.ticks != ticks
        return not (is_ticking or self._stopped.is_set()) and self._seconds_to_timeout() <= 0

    def _seconds_to_timeout(self) -> float:
        """The time until the oldest unfinished disk operation exceeds `node-stall-timeout`."""
        node, now_ns = self._node, self._node.clock.monotonic_ns()
        began_ns = min(filter(None, [*node.disk.began_ns]), default=now_ns)
        return node.settings.node_stall_timeout / 1000 - (now_ns - began_ns) / 1e9

    def _shed_clients(self, ticks: int) -> None:
        """Close all connections and refuse new ones, until the disk responds or the loop runs a tick."""
        for each in self._reactor.sockets():
            if isinstance(sock := each.socket if isinstance(each, TlsSocket) else each, socket.socket):
                with suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)
        # The log may be on the same disk.
        text = "the disk does not respond and blocks the event loop: refusing all connections until it does"
        threading.Thread(target=log.error, args=(text,), daemon=True).start()
        while self._is_blocked(ticks):
            refused = [sock for listener in self._reactor.acceptor.listeners for sock in _refuse_all(listener)]
            self._stopped.wait(POLL_SECONDS)
            for sock in refused:
                with suppress(OSError), sock:
                    sock.recv(RECEIVE_BYTES, socket.MSG_DONTWAIT)  # unread input would reset the connection


def _refuse_all(listener: Listener) -> list[socket.socket]:
    """Accept the waiting connections, and send each the error unless it expects TLS."""
    accepted = []
    with suppress(OSError):
        while True:
            accepted.append(sock := listener.socket.accept()[0])
            if not listener.tls:
                sock.send(f"-{DISK_HUNG}\r\n".encode(), socket.MSG_DONTWAIT)
    return accepted
