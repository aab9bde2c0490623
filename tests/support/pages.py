"""Helpers for paged values."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from redraft.commands.context import Context
from redraft.datatypes.all import TABLE
from redraft.errors import CommandError
from redraft.keyspace.cache.value_cache import NO_LIMIT, ValueCache
from redraft.keyspace.cold.stored_pages import StoredPages, subtrees_of
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.keyspace.spill.rows import ROWS_PREFIX
from redraft.values.btree.store import PAGE_PREFIX, page_key
from redraft.values.paged import header
from support.key_index import RecordsImage
from support.shell import Shell, as_bytes, assert_immutable

TINY_PAGES = {"paged_value_size": 1, "page_size": 64}
"""Settings with which every collection is paged, and a few members fill a page."""


def check_pages(records: Mapping[bytes, bytes]) -> None:
    """Assert that an image has each page of its values, that no two values share one, and that it lists all others as
    garbage."""
    stored = StoredPages()
    stored.store.source = records.get
    headers = [each for key, each in records.items() if key < ROWS_PREFIX and header.is_header(each)]
    reached = [root for each in headers for root in subtrees_of(header.decode(each, stored.store)[0].trees())]
    for subtree in reached:
        reached += stored.children_of(subtree) if subtree.height else []
    stored.knows_garbage = False
    stored.load_garbage()
    pages = sorted({key for key in records if key.startswith(PAGE_PREFIX)} - {*map(page_key, stored.garbage)})
    assert sorted(page_key(each.number) for each in reached) == pages, "an image lacks, shares or leaks pages"


class MemoryImage(RecordsImage, RecordWriter):
    """A keyspace with a cache and an image in memory, which counts the bytes that are read and written."""

    def __init__(self, *, page_bytes: int = 64, paged_value_bytes: int = 1, budget_bytes: int = NO_LIMIT) -> None:
        super().__init__({})
        self.read_bytes = self.written_bytes = 0
        self.cache = ValueCache()
        self.cache.pages.page_bytes, self.cache.pages.paged_value_bytes = page_bytes, paged_value_bytes
        self.cache.set_limit(budget_bytes)
        self.cache.begin_converting()
        self.keyspace = Keyspace()
        self.keyspace.cold_store.pages.is_used = True
        self.cache.add(self.keyspace, self, lambda: None)
        self.meta = self.keyspace.meta()
        self._changes: dict[bytes, bytes | None] = {}

    def read(self, image_key: bytes) -> bytes | None:
        self.read_bytes += len(record := self.records.get(image_key, b""))
        return record or None

    def put(self, key: bytes, value: bytes | None) -> None:
        assert key > next(reversed(self._changes), b""), "keys must be strictly ascending"
        self._changes[key] = value
        self.written_bytes += len(value or b"")

    def delete(self, key: bytes) -> None:
        self.put(key, None)

    def settle(self) -> None:
        """Measure, convert and unload values as a node does between commands."""
        self.cache.on_applied(self.keyspace, 0, True)
        for _ in range(1000):
            self.cache.trim()
            resized = [each for each in self.keyspace.parts() if each.footprint.resized and each.flushing is None]
            if not (resized or self.cache.has_work()):
                return
            self.cache.tick()
        raise AssertionError("the cache never comes to rest")

    def begin_flush(self, *, is_new_image: bool = False):
        if is_new_image:
            self.keyspace.rewrite_all()
        self._changes, self._is_new, self._next_meta = {}, is_new_image, self.keyspace.meta()
        return self.keyspace.begin_flush(self, is_new_image=is_new_image)

    def ingest(self) -> None:
        self.meta, live = self._next_meta, {*self._next_meta.prefixes(), PAGE_PREFIX}
        merged = self._changes if self._is_new else self.records | self._changes
        self.records = {key: value for key, value in merged.items() if value is not None and key[:4] in live}
        check_pages(self.records)

    def flush(self, flush=None, *, is_new_image: bool = False) -> None:
        """Complete a flush, or run a new one."""
        if flush is None:
            self.settle()
            flush = self.begin_flush(is_new_image=is_new_image)
        while not flush.step(1000):
            pass
        self.ingest()
        self.keyspace.on_flushed()

    def reload(self) -> Keyspace:
        """Replace the keyspace with the image's, in which all pages are cold."""
        old, self.keyspace = self.keyspace, Keyspace.load(self.meta, sorted(self.records.items()))
        self.cache.replace(old, self.keyspace)
        self.keyspace.inherit(old)
        self.keyspace.free_some(NO_LIMIT)
        return self.keyspace


class BareShell(Shell):
    """A shell without the checks around each command, which would read all pages."""

    def __call__(self, *words: Any) -> Any:
        argv = [as_bytes(word) for word in words]
        self.entries += 1
        self.context.begin(self.now_ms, self.entries, self.level)
        self.context.select(0)
        try:
            reply = TABLE.lookup_logged(argv).handler(self.context, argv)
        except CommandError as error:
            return error.text
        assert_immutable(reply)
        return reply


class PagedShell(BareShell):
    """A shell on a `MemoryImage`."""

    def __init__(self, **sizes: int) -> None:
        super().__init__()
        self.image = MemoryImage(**sizes)
        self._use(self.image.keyspace)

    def _use(self, keyspace: Keyspace) -> None:
        self.keyspace, self.context = keyspace, Context(keyspace)

    def restart(self) -> None:
        """Flush, and continue with cold pages."""
        self.image.flush()
        self.load()

    def load(self) -> None:
        self._use(self.image.reload())

    def stored(self, key: bytes) -> Any:
        return self.keyspace.database(0).stored(key)
