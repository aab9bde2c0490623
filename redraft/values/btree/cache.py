"""The resident pages of a node: their memory, and which are packed or unloaded next.

Live leaves are packed in the order in which they became live. Pages that the image has are unloaded by the CLOCK
policy. Both are safe during a command, since a reader keeps the contents that it holds and a writer changes a leaf
right after it has made it live.

The queues hold weak references, so a page leaves them as soon as no tree has it.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, cast
from weakref import ref

from xxhash import xxh3_64_intdigest

from redraft.values.btree.kinds import Kind, Strings
from redraft.values.btree.page import Page

DEFAULT_PAGE_BYTES = 8 << 10
MAX_LIVE_BYTES = 16 << 20
PAGE_OVERHEAD_BYTES = 320
"""The memory of a resident page beyond its contents and its `Page`."""
CHILD_BYTES = 256
"""The memory that a resident branch takes for each child."""
KEPT_LEAVES = 4
"""A full cache keeps only the first leaves of a scan, so that it does not displace the working set."""
NO_LIMIT = 1 << 62


def _move_pages(account: object, source: dict[int, ref[Page]], target: dict[int, ref[Page]]) -> None:
    for key, reference in list(source.items()):
        if (page := reference()) is not None and page.account is account:
            target[key] = source.pop(key)


class PageCache:
    """Shared by the shards of a node, within the budget of its value cache."""

    def __init__(self) -> None:
        self.page_bytes = DEFAULT_PAGE_BYTES
        """The size at which a leaf is split."""
        self.paged_value_bytes = NO_LIMIT
        """The memory above which a value is converted to pages."""
        self.stream_level = 0
        """The feature level of the latest import or write to a stream. All nodes can read its formats."""
        self.size_bytes = self.live_bytes = 0
        self.max_live_bytes = MAX_LIVE_BYTES
        self.ceiling_bytes = NO_LIMIT
        """Above this size, each page that is read displaces others at once."""
        self.share_bytes = NO_LIMIT
        """Below this size, the node's budget has room."""
        self.has_grown = False
        """Whether a page became resident since the owner reset this."""
        self.on_grown: Callable[[], None] = lambda: None
        self.reads = self.writes = 0
        """The number of pages read from, and written to, images."""
        self.cursor_seed = 0
        """For the cursors of scans in storage order. Each node and each start must set it differently."""
        self._live: OrderedDict[int, tuple[ref[Page], Kind[Any]]] = OrderedDict()
        self._stored: OrderedDict[int, ref[Page]] = OrderedDict()
        self._retained: dict[int, ref[Page]] = {}

    def draw_cursor(self, start: int, stop: int) -> int:
        """Return a pseudorandom number in a range."""
        self.cursor_seed = xxh3_64_intdigest(b"%d" % self.cursor_seed)
        return start + self.cursor_seed % (stop - start)

    def charge(self, page: Page, added_bytes: int, is_live: bool = False) -> None:
        """Count a change in a page's memory. `is_live` says that the page is a live leaf."""
        if is_live and id(page) in self._live:
            self.live_bytes += added_bytes
        page.charged_bytes += added_bytes
        page.account.resident_bytes += added_bytes
        self.size_bytes += added_bytes

    def forget(self, page: Page) -> None:
        """Stop counting a page that is unloaded or freed."""
        if self._live.pop(id(page), None) is not None:
            self.live_bytes -= page.charged_bytes
        self._stored.pop(id(page), None)
        if self._retained:
            self._retained.pop(id(page), None)
        self.charge(page, -page.charged_bytes)

    # Packing.

    def add_live(self, page: Page, kind: Kind[Any]) -> None:
        """Count a new live leaf, and pack older ones to make room. A leaf that begins with just one long string is
        not queued for packing, since that would save little memory and make the next write copy it."""
        self.charge(page, PAGE_OVERHEAD_BYTES + kind.live_bytes(page))
        if page.count > 1 or 2 * page.size_bytes <= self.page_bytes or type(kind) is not Strings:
            while self.live_bytes > self.max_live_bytes:
                self.pack_oldest(1)
            self.live_bytes += page.charged_bytes
            self._live[id(page)] = ref(page), kind
        self.has_grown = True
        self.on_grown()

    def add_packed(self, page: Page, record: bytes) -> None:
        """Count a new packed leaf."""
        self.charge(page, PAGE_OVERHEAD_BYTES + len(record))
        self.has_grown = True
        self.on_grown()

    def measure_live(self, page: Page, kind: Kind[Any]) -> None:
        """Count a live leaf again, if its memory does not follow from its size and weight."""
        self.charge(page, PAGE_OVERHEAD_BYTES + kind.live_bytes(page) - page.charged_bytes, is_live=True)

    def pack_oldest(self, count: int) -> None:
        """Pack up to `count` live leaves."""
        for _ in range(min(count, len(self._live))):
            reference, kind = next(iter(self._live.values()))
            self.pack(cast(Page, reference()), kind)

    def pack(self, page: Page, kind: Kind[Any]) -> bytes | None:
        """End a leaf's live state. Returns its record if this has encoded it."""
        if self._live.pop(id(page), None) is None:
            return None
        self.live_bytes -= page.charged_bytes
        page.owner = None
        if kind.has_trees:
            return None
        record = kind.pack(page.content)
        page.content = kind.view(record, page.count) if page.count else ()
        self.charge(page, PAGE_OVERHEAD_BYTES + len(record) - page.charged_bytes)
        return record

    # Unloading.

    @property
    def can_unload(self) -> bool:
        """Whether the images have any resident page."""
        return bool(self._stored)

    def keeps_scanned(self, leaves: int) -> bool:
        """Whether to keep the leaf that a scan reads as this one in number."""
        return leaves <= KEPT_LEAVES or self.size_bytes < self.share_bytes

    def add_loaded(self, page: Page, size_bytes: int) -> None:
        """Count a page that was read from its image."""
        if self.size_bytes > self.ceiling_bytes:
            self.unload(min(2 * size_bytes, self.size_bytes - self.ceiling_bytes))
        self.charge(page, PAGE_OVERHEAD_BYTES + size_bytes)
        self._stored[id(page)] = ref(page)
        self.has_grown = True
        self.on_grown()

    def on_stored(self, page: Page) -> None:
        """Allow a page to be unloaded, since the image has it."""
        if page.content is not None:
            self._stored[id(page)] = ref(page)

    def retain(self, account: object) -> None:
        """Keep the resident pages of an image that is corrupt, until `on_rewritten`."""
        _move_pages(account, self._stored, self._retained)

    def stored_pages(self, account: object) -> dict[int, Page]:
        """The resident pages of an image, by number."""
        references = [*self._stored.values(), *self._retained.values()]
        return {page.number: page for each in references if (page := each()) is not None and page.account is account}

    def on_rewritten(self, account: object) -> None:
        """Allow the retained pages to be unloaded, since a new image has them."""
        _move_pages(account, self._retained, self._stored)

    def unload(self, wanted_bytes: int) -> None:
        """Unload about `wanted_bytes`, if there are that many."""
        stored, goal_bytes = self._stored, self.size_bytes - wanted_bytes
        while stored and self.size_bytes > goal_bytes:
            key, reference = stored.popitem(last=False)
            page = cast(Page, reference())
            if page.is_used:
                page.is_used, stored[key] = False, reference
            else:
                self.forget(page)
                page.content = None
