"""Fetching the next objects while the current one is processed, since a request to a bucket is mostly latency."""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice

from redraft.cli.backup.store import Store

AHEAD_BYTES = 20 << 20
"""The most that one reader holds besides its current object."""


class ReadAhead:
    """Reads objects for one thread, which must `close` it."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._pool = ThreadPoolExecutor(store.objects.parallel_reads, "read-ahead")
        self._started: dict[str, Future[bytes]] = {}

    def read(self, key: str, upcoming: Iterable[tuple[str, int]]) -> bytes:
        """Return an object, and start to fetch the first of the `upcoming` keys, which come with their sizes. Raises
        MissingError or StoreError, but only for `key`."""
        current = self._started.pop(key, None)
        wanted, room = [], AHEAD_BYTES
        for each, size in islice(upcoming, self._store.objects.parallel_reads - 1):
            if (room := room - size) < 0:
                break
            wanted.append(each)
        for each in self._started.keys() - wanted:
            self._started.pop(each).exception()  # waits, because it takes memory until it ends
        for each in wanted:
            if each not in self._started:
                self._started[each] = self._pool.submit(self._store.read, each)
        return current.result() if current else self._store.read(key)

    def close(self) -> None:
        """Wait for the running requests, which use the store's temporary directory."""
        self._pool.shutdown(cancel_futures=True)
        self._started.clear()
