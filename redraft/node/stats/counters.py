"""Node counters for INFO, and the formatting of MONITOR lines."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from redraft.commands.command import Command
from redraft.resp.quoting import quoted
from redraft.resp.reply import Status
from redraft.shard.error_counts import ErrorCounts

if TYPE_CHECKING:
    from redraft.node.sessions.session import Session

TICK_BUCKETS = 24
"""Bucket b counts ticks that took [2**(b-1), 2**b) microseconds."""


class DuplicateCounts:
    """Calls and errors to subtract when the statistics of several nodes are added."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Reset the counts."""
        self.calls: Counter[Command] = Counter()
        self.failed_calls: Counter[Command] = Counter()
        self.errors = ErrorCounts()

    def __add__(self, other: DuplicateCounts) -> DuplicateCounts:
        total = DuplicateCounts()
        total.calls = self.calls + other.calls
        total.failed_calls = self.failed_calls + other.failed_calls
        total.errors.update(Counter(self.errors) + Counter(other.errors))
        return total

    def commands(self) -> int:
        """The number of calls of the commands that clients can send."""
        return sum([calls for command, calls in self.calls.items() if not command.internal])


class Rate:
    """The per-second rate of a counter."""

    def __init__(self) -> None:
        self.per_second = 0
        self._count = 0
        self._steady_ms = 0

    def sample(self, steady_ms: int, count: int) -> None:
        """Sample the count; called once a second."""
        passed_ms = steady_ms - self._steady_ms
        if passed_ms > 0:
            self.per_second = max(0, count - self._count) * 1000 // passed_ms
        self._count = count
        self._steady_ms = steady_ms


class NodeStatistics:
    """Counters since the start or the last CONFIG RESETSTAT."""

    def __init__(self) -> None:
        self.keys_loaded = 0
        """The number of keys loaded at startup."""
        self.reset()

    def reset(self) -> None:
        """Reset the counters."""
        self.operations, self.input, self.output = Rate(), Rate(), Rate()
        """The rates of commands, of bytes read and of bytes written."""
        self.duplicate_operations, self.peer_input = Rate(), Rate()
        self.remote_duplicate_operations = Rate()
        self.peer_connections = self.peer_input_bytes = 0
        """The part of the connections and bytes received that came from other nodes."""
        self.connections_received = 0
        self.connections_rejected = 0
        self.input_bytes = 0
        self.output_bytes = 0
        self.write_stalls = 0
        self.write_stall_ms = 0
        self.ticks = 0
        self.tick_us = 0
        """The total duration of all ticks."""
        self.tick_max_us = 0
        self.tick_histogram = [0] * TICK_BUCKETS
        self.errors = ErrorCounts()
        """Error replies produced by the node layer, by error prefix."""
        self.reads = self.writes = 0
        """Read and write events, counted once per connection per tick."""

    def record_tick(self, microseconds: int) -> None:
        """Record the duration of a tick."""
        self.ticks += 1
        self.tick_us += microseconds
        if microseconds > self.tick_max_us:
            self.tick_max_us = microseconds
        self.tick_histogram[min(microseconds.bit_length(), TICK_BUCKETS - 1)] += 1

    def record_peer_connection(self) -> None:
        """Record that a connection has turned out to be another node's."""
        self.peer_connections += 1

    def distinct_operations_per_second(self) -> int:
        """This node's share of the cluster's rate of commands: the sum over all nodes counts each once."""
        duplicates = self.duplicate_operations.per_second + self.remote_duplicate_operations.per_second
        return self.operations.per_second - duplicates

    def sample(self, steady_ms: int, operations: int, duplicates: int = 0, remote_duplicates: int = 0) -> None:
        """Sample the rates once a second. `operations` are the commands so far. Of these, a sibling process counts
        `duplicates` as well, and another node `remote_duplicates`."""
        self.duplicate_operations.sample(steady_ms, duplicates)
        self.remote_duplicate_operations.sample(steady_ms, remote_duplicates)
        self.peer_input.sample(steady_ms, self.peer_input_bytes)
        self.operations.sample(steady_ms, operations)
        self.input.sample(steady_ms, self.input_bytes)
        self.output.sample(steady_ms, self.output_bytes)

    @staticmethod
    def monitor_line(now_us: int, database: int, session: Session | None, argv: list[bytes]) -> Status:
        """Format a MONITOR line (replication.c, replicationFeedMonitors). `session` is None for a script's call."""
        words = " ".join(quoted(arg) for arg in argv)
        if session is None:
            where = "lua"
        else:
            where = "unix:" + session.address.removesuffix(":0") if session.details.unix else session.address
        return Status(f"{now_us // 1_000_000}.{now_us % 1_000_000:06d} [{database} {where}] {words}".encode("latin-1"))
