"""Load generation over a connection pool: closed loop for throughput, open loop for latency."""

from __future__ import annotations

import select
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import cycle, islice
from typing import NamedTuple

import hiredis

from benchmarks.common import percentile
from benchmarks.workloads import Command
from support.processes import Connection

CONNECTIONS = 50
TIMEOUT_SECONDS = 120


class LoadError(Exception):
    """The server returned an error, disconnected or stopped responding."""


class RefusedError(LoadError):
    """The server returned an error."""


class Request(NamedTuple):
    """Encoded commands that are sent together."""

    data: bytes
    commands: int


def encode(commands: Sequence[Command]) -> Request:
    """Encode a pipeline."""
    return Request(b"".join(map(hiredis.pack_command, commands)), len(commands))


class Latency(NamedTuple):
    """A latency distribution."""

    samples: int
    p50_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float

    @classmethod
    def of(cls, seconds: Iterable[float]) -> Latency:
        """Summarize latencies that are given in seconds."""
        ordered = sorted(seconds)
        return cls(len(ordered), *(1000 * percentile(ordered, fraction) for fraction in (0.5, 0.99, 0.999, 1)))


@dataclass(slots=True)
class _Connection:
    socket: socket.socket
    reader: hiredis.Reader = field(default_factory=hiredis.Reader)
    pending_replies: int = 0
    due: float = 0.0

    def read(self) -> None:
        if not (data := self.socket.recv(65536)):
            raise LoadError("the server closed the connection")
        self.reader.feed(data)
        while (reply := self.reader.gets()) is not False:
            if isinstance(reply, hiredis.ReplyError):
                raise RefusedError(f"error reply: {reply}")
            self.pending_replies -= 1


class Pool:
    """Connections to local servers, each with at most one request in flight."""

    def __init__(self, ports: int | Sequence[int], size: int = CONNECTIONS) -> None:
        """Several ports get equal shares of the connections."""
        self._epoll = select.epoll()
        self._connections: dict[int, _Connection] = {}
        for port in islice(cycle([ports] if isinstance(ports, int) else ports), size):
            opened = socket.create_connection(("127.0.0.1", port))
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._epoll.register(opened, select.EPOLLIN)
            self._connections[opened.fileno()] = _Connection(opened)
        self.idle = deque(self._connections.values())
        while self.idle:  # keeps the cost of accepting connections out of the measurement
            self.send(encode([("PING",)]))
        self.drain()

    def send(self, request: Request, due: float = 0.0) -> None:
        """Send a request on an idle connection."""
        connection = self.idle.popleft()
        connection.pending_replies, connection.due = request.commands, due
        connection.socket.sendall(request.data)

    def receive(self, timeout: float | None = None) -> Iterator[float]:
        """Wait for input, or for `timeout` seconds, and yield the `due` of each completed request."""
        # epoll rounds timeouts up to a millisecond, which would delay scheduled requests; select does not.
        if timeout is not None and not select.select([self._epoll], [], [], timeout)[0]:
            return
        if not (events := self._epoll.poll(TIMEOUT_SECONDS)):
            raise LoadError(f"no reply for {TIMEOUT_SECONDS} seconds")
        for descriptor, _ in events:
            connection = self._connections[descriptor]
            connection.read()
            if not connection.pending_replies:
                self.idle.append(connection)
                yield connection.due

    def drain(self) -> None:
        """Wait for all requests in flight."""
        while len(self.idle) < len(self._connections):
            list(self.receive())

    def close(self) -> None:
        """Close all connections."""
        for connection in self._connections.values():
            connection.socket.close()
        self._epoll.close()


def check_replies(port: int, commands: Sequence[Command]) -> None:
    """Execute a pipeline. Raises RefusedError, also for an error within EXEC's reply, which `Pool` does not inspect."""
    with closing(Connection(port)) as connection:
        for reply in connection.pipeline(commands):
            for each in reply if isinstance(reply, list) else [reply]:
                if isinstance(each, Exception):
                    raise RefusedError(f"error reply: {each}")


def bulk_load(port: int, commands: Iterator[Command]) -> None:
    """Execute the commands in large pipelines, in no particular order."""
    with closing(Pool(port, size=2)) as pool:
        while batch := list(islice(commands, 1000)):
            while not pool.idle:
                list(pool.receive())
            pool.send(encode(batch))
        pool.drain()


def closed_loop(pool: Pool, requests: Iterator[Request], seconds: float) -> tuple[int, float]:
    """Keep every connection busy for `seconds`. Returns the number of commands and the commands per second."""
    commands, start = 0, time.monotonic()
    while not commands or time.monotonic() < start + seconds:
        for request in islice(requests, len(pool.idle)):
            pool.send(request)
            commands += request.commands
        list(pool.receive())
    pool.drain()
    return commands, commands / (time.monotonic() - start)


def open_loop(
    pool: Pool, requests: Iterator[Request], rate: float, seconds: float, clock: Callable[[], float] = time.monotonic
) -> list[tuple[float, float]]:
    """Issue `rate` requests per second on a fixed schedule. Returns the scheduled time and latency of each, in seconds.

    Latency starts at the scheduled time and includes any wait for a connection. A stall therefore counts against every
    request that was due during it, which avoids coordinated omission.
    """
    start = clock()
    total, sent = max(1, round(rate * seconds)), 0
    samples: list[tuple[float, float]] = []
    while len(samples) < total:
        timeout = None
        while sent < total and pool.idle:
            due = start + sent / rate
            if (wait := due - clock()) > 0:
                timeout = wait
                break
            pool.send(next(requests), due)
            sent += 1
        samples.extend((due, clock() - due) for due in pool.receive(timeout))
    return samples
