"""Delays and partitions the links between nodes on loopback.

Each node announces a proxy's port. The proxies have their own process, so that the load generator cannot stall them.
"""

from __future__ import annotations

import multiprocessing
import socket
import time
from contextlib import suppress
from threading import Lock, Thread

import psutil

HOST = "127.0.0.1"


class Links:
    """Forwards each announced port to the node's own."""

    def __init__(self, targets: dict[int, int], delay_seconds: float) -> None:
        context = multiprocessing.get_context("fork")
        self._delay_seconds = delay_seconds
        self._isolated_port, self._isolated_pid = context.RawValue("i"), context.RawValue("i")
        self._listing_lock, self._listed_pid, self._listed_at, self._ports = Lock(), 0, 0.0, set()
        self._process = context.Process(target=self._serve, args=(targets,), daemon=True)
        self._process.start()
        self.pid = self._process.pid

    def isolate(self, port: int, pid: int) -> None:
        """Hold back all data to and from a node and its children until `heal`, as TCP does when packets are lost."""
        self._isolated_port.value, self._isolated_pid.value = port, pid

    def heal(self) -> None:
        self._isolated_pid.value = 0

    def close(self) -> None:
        self._process.kill()
        self._process.join()

    def _serve(self, targets: dict[int, int]) -> None:
        for ports in targets.items():
            Thread(target=self._accept, args=ports, daemon=True).start()
        multiprocessing.parent_process().join()

    def _accept(self, port: int, target: int) -> None:
        listener = socket.create_server((HOST, port))
        while True:
            near, (_, source) = listener.accept()
            Thread(target=self._connect, args=(near, source, target), daemon=True).start()

    def _connect(self, near: socket.socket, source: int, target: int) -> None:
        with near, suppress(OSError), socket.create_connection((HOST, target)) as far:
            (replies := Thread(target=self._copy, args=(far, near, source, target), daemon=True)).start()
            self._copy(near, far, source, target)
            replies.join()

    def _copy(self, reader: socket.socket, writer: socket.socket, source: int, target: int) -> None:
        is_cut, opened_at = {0: False}, time.monotonic()
        with suppress(OSError):
            writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := reader.recv(1 << 18):
                time.sleep(self._delay_seconds)
                if (pid := self._isolated_pid.value) not in is_cut:
                    is_cut[pid] = (target == self._isolated_port.value) != (source in self._ports_of(pid, opened_at))
                while is_cut[pid] and self._isolated_pid.value == pid:
                    time.sleep(0.05)
                writer.sendall(data)
        for each in (reader, writer):
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _ports_of(self, pid: int, since: float) -> set[int]:
        """The local ports of a process and its children. Connections share a listing, since making one is slow."""
        with self._listing_lock:
            if self._listed_pid != pid or self._listed_at < since:
                self._listed_pid, self._listed_at, self._ports = pid, time.monotonic(), set()
                with suppress(psutil.NoSuchProcess):  # the run has failed during the partition
                    for process in (node := psutil.Process(pid), *node.children()):
                        with suppress(psutil.Error):
                            self._ports |= {each.laddr.port for each in process.net_connections("tcp4")}
            return self._ports
