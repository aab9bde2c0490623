"""What a node is told about the process that it runs in; the server implements it, a simulator answers zeros."""

from __future__ import annotations

from typing import Any, Protocol

FSYNC_BUCKETS = 32


class Fsyncs:
    """How long fsyncs took."""

    def __init__(self) -> None:
        self.by_bits = [0] * FSYNC_BUCKETS
        """Bucket b counts those shorter than 2**b microseconds (and not shorter than half of that)."""
        self.total_ns = 0

    def took(self, nanoseconds: int) -> None:
        """Record the duration of an fsync."""
        self.total_ns += nanoseconds
        self.by_bits[min((nanoseconds // 1000).bit_length(), FSYNC_BUCKETS - 1)] += 1


class ProcessFacts(Protocol):
    """Figures of the process and its disk."""

    peak_rss_bytes: int
    startup_rss_bytes: int
    """The resident memory before any data were loaded."""
    system_bytes: int
    """The machine's memory."""

    @property
    def pid(self) -> int:
        """The process id."""

    @property
    def tcp_port(self) -> int:
        """The port that clients connect to."""

    @property
    def fsyncs(self) -> Fsyncs:
        """How long fsyncs took."""

    def rss_bytes(self) -> int:
        """Resident memory."""

    def secret_bytes(self, size: int) -> bytes:
        """Bytes that nobody can guess."""

    def release_memory(self) -> None:
        """Give memory that is not used back to the system. Slow; in any thread."""

    def disk_free_percent(self) -> float:
        """How much of the disk is free that the data is on."""

    def disk_size(self) -> tuple[int, int]:
        """How many bytes are free there, and how many there are; zeros where that cannot be told."""

    def log_bytes(self) -> int:
        """What the files of the log take."""

    def archive_status(self) -> str:
        """What this node does for archive-log: off, standby, starting, ok or failing."""

    def archive_trouble(self) -> str:
        """Why archive-log does not go on; empty while it does."""

    def archive_until_ms(self) -> int:
        """The latest restorable time; 0 if this node is not archiving."""

    def cpu_seconds(self) -> dict[str, float]:
        """CPU time: `sys` and `user` of the process, and the same of its children and its main thread."""

    def buffer_bytes(self) -> int:
        """What the log takes in memory: entries for other nodes, and buffers for the disk."""

    def storage_statistics(self) -> dict[str, Any]:
        """Figures of the log, the image and the fsyncs."""


class NoProcess:
    """The facts of a node that has no process and no disk of its own, as in tests: all figures are zero."""

    fsyncs = Fsyncs()
    peak_rss_bytes = startup_rss_bytes = system_bytes = 0
    pid = 0
    tcp_port = 0

    def rss_bytes(self) -> int:
        """There is no process whose memory could be measured."""
        return 0

    def secret_bytes(self, size: int) -> bytes:
        """Bytes that everybody can guess."""
        return bytes(size)

    def release_memory(self) -> None:
        """Nothing to do."""

    def disk_free_percent(self) -> float:
        """No disk that could be full."""
        return 100.0

    def disk_size(self) -> tuple[int, int]:
        """There is no disk, so its size and its free space are zero."""
        return 0, 0

    def log_bytes(self) -> int:
        """There is no log on disk."""
        return 0

    def archive_status(self) -> str:
        """Nothing is archived."""
        return "off"

    def archive_until_ms(self) -> int:
        """No time is restorable."""
        return 0

    def archive_trouble(self) -> str:
        """Nothing is archived, so nothing goes wrong with that."""
        return ""

    def cpu_seconds(self) -> dict[str, float]:
        """There is no process whose CPU time could be measured."""
        return {}

    def buffer_bytes(self) -> int:
        """There is no log store that could buffer writes."""
        return 0

    def storage_statistics(self) -> dict[str, Any]:
        """There is no storage that could report figures."""
        return {}
