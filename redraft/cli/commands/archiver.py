"""The archiver sidecar, which a server starts when archive-log is set (`server.sidecars.archiver`).

It works like `redraft backup --follow`, reads its configuration from standard input, and reports its status to the
server on standard output.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from ssl import SSLContext
from typing import NamedTuple

from redraft.cli.backup.capture import BackupWriter
from redraft.cli.backup.continuous import ROUND_SECONDS, BackupScheduler, Reporter
from redraft.cli.backup.objects import InUseError
from redraft.cli.backup.records import Backup
from redraft.cli.backup.source import Source
from redraft.cli.backup.store import Store, opened
from redraft.cli.common.client import Connector, Credentials
from redraft.errors import RedraftError
from redraft.server.net.certificates import peer_context_of
from redraft.server.sidecars.archiver_ipc import LENGTH, ArchiverConfig, ArchiverReport, decode_config, encode_report

DAY_SECONDS = 24 * 3600
RETRY_TIMEOUT_SECONDS = 10.0
"""How long the previous leader may take to stop its archiver."""
CHANGE_GRACE_SECONDS = 15.0
"""How long a shard may be unreadable, as during a split or a replica move, before archiving counts as failing."""
SHUTDOWN_GRACE_SECONDS = 2.0
"""The grace period for a clean shutdown, after which the process exits immediately."""


class _ServerTls(NamedTuple):
    """TLS settings taken from the server's options."""

    orders: ArchiverConfig

    def context(self) -> SSLContext:
        """Build the TLS context. Raises UserError."""
        return peer_context_of(self.orders.tls)


class _Reporter(Reporter):
    """Reports the archive's progress to the server."""

    def on_copying(self, shard: int, done: int, total: int) -> None:
        _send_status(ArchiverReport())

    def on_taken(self, backup: Backup, copied: int, seconds: float) -> None:
        _send_status(ArchiverReport(backup=backup.name))

    def on_archived(self, until_ms: int, count: int, trouble: str) -> None:
        _send_status(ArchiverReport(until_ms=until_ms, trouble=trouble))

    def on_gap(self, message: str) -> None:
        _send_status(ArchiverReport(gap=message, trouble=message))

    def on_waiting(self, message: str) -> None:
        _send_status(ArchiverReport(trouble=message))


def main() -> int:
    """Archive until the server closes standard input, and return the exit status."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # SIG_IGN may be inherited from the server's shell
    source = sys.stdin.buffer
    (size,) = LENGTH.unpack(source.read(LENGTH.size))
    orders = decode_config(source.read(size))
    threading.Thread(target=_exit_with_server, daemon=True).start()
    status = 0
    try:
        with opened(orders.place, create=True) as store:
            _archive(store, orders)
    except RedraftError as error:
        _send_status(ArchiverReport(trouble=str(error)))
        status = 1
    except KeyboardInterrupt, BrokenPipeError:
        pass  # the server is stopping the archiver
    return status


def _archive(store: Store, orders: ArchiverConfig) -> None:
    """Archive until interrupted, retrying while another archiver holds the lock. Raises UserError."""
    password, tls = orders.password.decode(errors="surrogateescape"), _ServerTls(orders) if orders.tls else None
    connector = Connector(orders.address, Credentials("", password, orders.node_key), tls)
    scheduler = BackupScheduler(
        store,
        Source(connector),
        BackupWriter(Source(connector), store),
        _Reporter(),
        keep=orders.keep,
        grace_seconds=CHANGE_GRACE_SECONDS,
    )
    began = time.monotonic()
    while True:
        try:
            scheduler.follow(DAY_SECONDS)
        except InUseError as error:
            _send_status(ArchiverReport(trouble=str(error) if time.monotonic() - began > RETRY_TIMEOUT_SECONDS else ""))
            time.sleep(ROUND_SECONDS)


def _send_status(report: ArchiverReport) -> None:
    os.write(sys.stdout.fileno(), encode_report(report) + b"\n")  # one write, because two threads report


def _exit_with_server() -> None:
    """Wait until the server closes standard input, then shut down, forcibly after the grace period. That is safe
    because incomplete files and records are ignored."""
    os.read(sys.stdin.fileno(), 1)
    os.kill(os.getpid(), signal.SIGINT)
    time.sleep(SHUTDOWN_GRACE_SECONDS)
    os._exit(1)


if __name__ == "__main__":
    sys.exit(main())
