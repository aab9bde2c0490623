"""Compare PUBLISH with Redis at 1, 100 and 10,000 subscribers.

One client publishes one message at a time; a separate process holds the subscriber sockets. Reports PUBLISH latency,
deliveries per second until every subscriber has every message, server CPU per delivery, and the maximum PING latency of
another client.

    tools/bench channels
    tools/bench channels --listeners 1,1000 --deliveries 1000000 --json channels.json
"""

from __future__ import annotations

import multiprocessing
import select
import socket
import statistics
import sys
import threading
import time
from multiprocessing.connection import Connection as Pipe
from pathlib import Path

from benchmarks.common import (
    add_json_option,
    cpu_seconds,
    make_parser,
    temporary_directory,
    write_json,
)
from support.processes import Connection, RedisServer, Server

TEXT = b"x" * 100
SUBSCRIBED = b"*3\r\n$9\r\nsubscribe\r\n$7\r\nchannel\r\n:1\r\n"
MESSAGE = b"*3\r\n$7\r\nmessage\r\n$7\r\nchannel\r\n$%d\r\n%s\r\n" % (len(TEXT), TEXT)
TIMEOUT_SECONDS = 120
"""Timeout for subscriber sockets."""


def run_subscribers(port: int, listeners: int, expected: int, pipe: Pipe) -> None:
    """Open the subscribers. Report on `pipe` when all are subscribed and when each has `expected` messages."""
    epoll, sockets, remaining_bytes = select.epoll(), {}, {}
    for _ in range(listeners):
        sock = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_SECONDS)
        sock.sendall(b"SUBSCRIBE channel\r\n")
        assert sock.recv(len(SUBSCRIBED), socket.MSG_WAITALL) == SUBSCRIBED
        sock.setblocking(False)
        epoll.register(sock.fileno(), select.EPOLLIN)
        sockets[sock.fileno()] = sock
        remaining_bytes[sock.fileno()] = expected * len(MESSAGE)
    pipe.send("listening")
    while remaining_bytes:
        events = epoll.poll(TIMEOUT_SECONDS)
        if not events:
            pipe.send("messages are missing")
            return
        for fd, _ in events:
            data = sockets[fd].recv(1 << 16)
            if not data:
                pipe.send("the server closed a connection")
                return
            remaining_bytes[fd] -= len(data)
            if not remaining_bytes[fd]:
                del remaining_bytes[fd]
    pipe.send("done")


class LatencyProbe(threading.Thread):
    """A background client that records its maximum PING latency."""

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self._connection = Connection(port)
        self.longest_ms = 0.0
        self.stopped = False

    def run(self) -> None:
        while not self.stopped:
            began = time.perf_counter()
            self._connection("PING")
            self.longest_ms = max(self.longest_ms, (time.perf_counter() - began) * 1000)
            time.sleep(0.001)
        self._connection.close()


def measure(port: int, pid: int, listeners: int, messages: int) -> dict[str, float]:
    """Publish `messages` messages to `listeners` subscribers and return the metrics."""
    pipe, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(
        target=run_subscribers, args=(port, listeners, messages, theirs)
    )
    process.start()
    try:
        if pipe.recv() != "listening":
            sys.exit("the subscribers failed to start")
        publisher, probe = Connection(port), LatencyProbe(port)
        probe.start()
        began, cpu, took = time.perf_counter(), cpu_seconds(pid), []
        for _ in range(messages):
            sent = time.perf_counter()
            if publisher(b"PUBLISH", b"channel", TEXT) != listeners:
                sys.exit("PUBLISH did not reach every subscriber")
            took.append(time.perf_counter() - sent)
        if (end := pipe.recv()) != "done":
            sys.exit(end)
        seconds = time.perf_counter() - began
        cpu = cpu_seconds(pid) - cpu
        probe.stopped = True
        probe.join()
        publisher.close()
    finally:
        process.kill()
        process.join()
    return {
        "publish_us": statistics.median(took) * 1e6, "arriving_per_s": listeners * messages / seconds,
        "cpu_us": cpu * 1e6 / (listeners * messages), "others_ms": probe.longest_ms,
    }  # fmt: skip


def main(argv: list[str]) -> None:
    """Run the benchmark and print a table."""
    parser = make_parser("channels", __doc__)
    parser.add_argument(
        "--listeners", default="1,100,10000", help=("comma-separated subscriber counts (default %(default)s)")
    )
    parser.add_argument(
        "--deliveries", type=int, default=300_000, help="maximum deliveries per run (default %(default)s)"
    )
    add_json_option(parser)
    options = parser.parse_args(argv)
    rows = []
    with temporary_directory() as name:
        redraft = Server(Path(name) / "redraft", "--maxclients", "15000").wait_ready()
        redis = RedisServer(Path(name) / "redis", "--maxclients", "15000")
        try:
            print(f"{'listeners':>9}  {'server':<9}{'PUBLISH µs':>11}{'delivered/s':>12}{'CPU µs':>8}{'PING ms':>11}")
            for listeners in map(int, options.listeners.split(",")):
                messages = max(1, min(10_000, options.deliveries // listeners))
                for server, port, pid in (
                    ("redraft", redraft.port, redraft.process.pid), ("redis", redis.port, redis.process.pid)
                ):  # fmt: skip
                    found = measure(port, pid, listeners, messages)
                    rows.append({"listeners": listeners, "server": server, "messages": messages, **found})
                    print(
                        f"{listeners:>9}  {server:<9}{found['publish_us']:>11.0f}{found['arriving_per_s']:>12,.0f}"
                        f"{found['cpu_us']:>8.2f}{found['others_ms']:>11.1f}"
                    )
        finally:
            redraft.kill()
            redis.stop()
    write_json(options.json, rows)
