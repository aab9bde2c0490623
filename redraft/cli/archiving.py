"""The process that a server with the option archive-log runs beside itself (`server/archive.py`). It does what `redraft
backup --follow` does, reads its orders from standard input, and reports to the server on standard output.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from ssl import SSLContext
from typing import NamedTuple

from redraft.cli.backup.bucket import opened
from redraft.cli.backup.store import Backup, InUseError, Store
from redraft.cli.backup.take import Taker
from redraft.cli.backup.upkeep import FOLLOW_SECONDS, Teller, Upkeep
from redraft.cli.client import Reacher
from redraft.errors import RedraftError
from redraft.server.archive_orders import LENGTH, Orders, Told, decode_orders, encode_told
from redraft.server.certificates import peer_context_of

DAY_SECONDS = 24 * 3600
PATIENCE_SECONDS = 10.0
"""How long the previous leader may take to end its archiving process."""
END_SECONDS = 2.0
"""How long this process may take to end cleanly, before it exits by force."""


class _ServerTls(NamedTuple):
    """TLS as the server's options say."""

    orders: Orders

    def context(self) -> SSLContext:
        """Raises UserError."""
        return peer_context_of(self.orders.tls)


class _Teller(Teller):
    """Reports the archive's progress to the server."""

    def on_copying(self, shard: int, here: int, whole: int) -> None:
        _tell(Told())

    def on_taken(self, backup: Backup, copied: int, seconds: float) -> None:
        _tell(Told(backup=backup.name))

    def on_followed(self, until_ms: int, count: int) -> None:
        _tell(Told(until_ms=until_ms))

    def on_gap(self, sentence: str) -> None:
        _tell(Told(gap=sentence))

    def on_waiting(self, sentence: str) -> None:
        _tell(Told(trouble=sentence))


def main() -> int:
    """Archive as the server orders, until the server closes standard input; return the exit status."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell may have had the server ignore it
    source = sys.stdin.buffer
    (size,) = LENGTH.unpack(source.read(LENGTH.size))
    orders = decode_orders(source.read(size))
    threading.Thread(target=_end_with_server, daemon=True).start()
    status = 0
    try:
        with opened(orders.place, makes=True) as store:
            _archive(store, orders)
    except RedraftError as error:
        _tell(Told(trouble=str(error)))
        status = 1
    except (KeyboardInterrupt, BrokenPipeError):
        pass  # the server has no more use for it
    return status


def _archive(store: Store, orders: Orders) -> None:
    """Raises UserError."""
    password, tls = orders.password.decode(errors="surrogateescape"), _ServerTls(orders) if orders.tls else None
    upkeep = Upkeep(store, Taker(Reacher(orders.address, password, tls), store), _Teller(), keep=orders.keep)
    began = time.monotonic()
    while True:
        try:
            with store.lock("follow", waits=False):
                upkeep.follow(DAY_SECONDS)
        except InUseError as error:
            _tell(Told(trouble=str(error) if time.monotonic() - began > PATIENCE_SECONDS else ""))
            time.sleep(FOLLOW_SECONDS)


def _tell(told: Told) -> None:
    print(encode_told(told).decode(), flush=True)


def _end_with_server() -> None:
    """Wait until the server closes standard input, then end this process: cleanly, or by force if that takes long.
    Force does no harm, since a file or a record counts only once it is whole."""
    os.read(sys.stdin.fileno(), 1)
    os.kill(os.getpid(), signal.SIGINT)
    time.sleep(END_SECONDS)
    os._exit(1)


if __name__ == "__main__":
    sys.exit(main())
