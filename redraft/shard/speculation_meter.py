"""Measures what speculative writes allocate, and refuses each one that does not fit before it is executed."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from redraft.commands.command import UNCHECKED_PAGED_BYTES, Basis, Command, Growth
from redraft.commands.context import Context
from redraft.commands.growth import LINKS
from redraft.errors import CommandError
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.database import Database
from redraft.keyspace.sizes import counted_bytes, plain_bytes
from redraft.shard.batch import Batch
from redraft.values.btree.cache import PageCache
from redraft.values.packed import Packed

UNCHECKED_BYTES = 64 << 10
"""Growth up to this size is admitted like any ordinary write, without a look at the node's memory."""
EFFECT_BYTES = 200
"""The memory of a recorded write, apart from its arguments."""
EFFECT_COPIES = 4
"""An effect is held as arguments, in the log entry, and in a message to each of two followers."""
WORD_BYTES = 40
"""The memory of an argument, apart from its bytes."""
GUARANTEED_EFFECTS_BYTES = 1 << 20
"""The scripts of a batch may always log this much."""
CLEANUP_BYTES = 16 << 20
"""Even on a full node, scripts may log this much of commands that need no memory, such as DEL."""
MAX_EFFECTS_BYTES = 512 << 20
"""The effects of a batch must fit in one log entry."""
OVERDRAFT_BYTES = 1 << 20
"""By this much, the steps that complete an admitted write may exceed the limits."""
TOO_MANY_EFFECTS = "OOM the script writes more than fits in one log entry: write less data at a time"


_UPPER_BOUNDS = Basis.PARAMETERS, Basis.RARE
"""The bases of the estimates that are far above what most writes allocate."""


class _Bound(NamedTuple):
    """What was charged for a write to one key."""

    database: Database
    key: bytes
    old_bytes: int
    charged_bytes: int


def _size_of(database: Database, key: bytes) -> int:
    value = database.stored(key)
    if value is None:
        return 0
    return counted_bytes(value) if isinstance(value, Cold | Packed) else plain_bytes(value)


class Quota(Protocol):
    """The node's memory limits, as seen from the layer below."""

    def refusal(self, size: int, total: int) -> str | None:
        """The error for a write of `size` bytes, with which its batch allocates `total`; None if it fits."""

    def is_full(self) -> bool:
        """Whether `maxmemory` is reached, and nothing can be evicted."""


class SpeculationMeter:
    """The allocations of one batch. Without a quota, only the size of the log entry is limited."""

    __slots__ = (
        "_batch",
        "_bound",
        "_check_at",
        "_effect_bytes",
        "_grown_bytes",
        "_overdraft_until",
        "_pages",
        "_pages_ceiling",
        "_quota",
        "_unchecked_bytes",
    )

    def __init__(self, quota: Quota | None, batch: Batch, pages: PageCache) -> None:
        self._pages, self._pages_ceiling = pages, max(pages.size_bytes, pages.ceiling_bytes)
        """Only changed pages, which cannot be unloaded, take the cache beyond this size."""
        self._quota = quota
        self._batch: Batch | None = batch
        self._grown_bytes = batch.reserved_bytes
        self._effect_bytes = -batch.logged_bytes  # bytes sent by clients are not amplification
        self._check_at = UNCHECKED_BYTES
        self._unchecked_bytes = 0
        self._bound: _Bound | None = None
        self._overdraft_until: int | None = None

    def release_batch(self) -> None:
        """Drop the reference to the batch, whose undo log holds the values that its writes replace."""
        self._batch = None

    def begin_overdraft(self) -> None:
        """Admit the remaining steps of a write, which would be expensive to undo. The next write is checked instead."""
        if self._overdraft_until is None:
            self._overdraft_until = self._effect_bytes + OVERDRAFT_BYTES

    def end_overdraft(self) -> None:
        """Check all effects again."""
        self._overdraft_until = None

    def begin_call(self) -> None:
        """Give the next script its own unchecked allowance, so that it does not fail for an earlier one."""
        if self._effect_bytes <= self._check_at:  # otherwise an overdraft has skipped a check, which is now due
            self._check_at = self._effect_bytes + UNCHECKED_BYTES if self._effect_bytes > 0 else UNCHECKED_BYTES
        self._unchecked_bytes = 0

    def charge_effect(self, command: Command, argv: list[bytes]) -> int:
        """Account for a command that is kept until the commit, and return its size. Raises CommandError."""
        size = EFFECT_BYTES + WORD_BYTES * len(argv) + sum(map(len, argv))
        total = self._effect_bytes + size
        if total > self._check_at and (self._overdraft_until is None or total > self._overdraft_until):
            if total > MAX_EFFECTS_BYTES:
                raise CommandError(TOO_MANY_EFFECTS)
            if total > (GUARANTEED_EFFECTS_BYTES if command.denies_oom else CLEANUP_BYTES):
                self._check(total, self._grown_bytes + EFFECT_COPIES * total)
            self.check_pages()
            self._check_at = total + UNCHECKED_BYTES
        self._effect_bytes = total
        return size

    def refund_effect(self, size: int) -> None:
        """Take back the charge for a write that changed nothing."""
        self._effect_bytes -= size

    def charge_growth(self, context: Context, command: Command, argv: list[bytes]) -> None:
        """Account for what a write is about to add to the keyspace. Raises CommandError."""
        if command.growth is not None:
            if command.growth is not LINKS:
                self._charge_estimate(context, command.growth, argv)
            links = command.links
            if links is not None and links.follow is None and links.gives_links is not None and self._batch is not None:
                self._batch.note_links(links.gives_links(context, argv))

    def _charge_estimate(self, context: Context, growth: Growth, argv: list[bytes]) -> None:
        if self._bound is not None:  # first, because this write may move the value to another key
            self._refund_unused(self._bound)
        size = growth.bytes_for(context, argv)
        self.charge_bytes(size)
        if size and growth.basis in _UPPER_BOUNDS:
            self._bound = _Bound(context.db, argv[1], _size_of(context.db, argv[1]), size)

    def _refund_unused(self, bound: _Bound) -> None:
        """Take back what the last write with an upper bound has not allocated."""
        grown_bytes = max(0, _size_of(bound.database, bound.key) - bound.old_bytes)
        self._grown_bytes -= max(0, bound.charged_bytes - grown_bytes)
        self._bound = None

    def charge_bytes(self, size: int) -> None:
        """Account for memory that is about to be allocated. Raises CommandError."""
        if self._unchecked_bytes + size > UNCHECKED_BYTES:
            self._check(size, self.total_bytes() + size)
            self._unchecked_bytes = 0
        else:
            self._unchecked_bytes += size
        self._grown_bytes += size

    def check_pages(self, returned_bytes: int = 0) -> None:
        """Raise CommandError unless the pages changed so far fit, beside replies from paged values."""
        if (size := max(0, self._pages.size_bytes - self._pages_ceiling) + returned_bytes) > UNCHECKED_PAGED_BYTES:
            self._check(size, self.total_bytes() + size)

    def total_bytes(self) -> int:
        """What the batch allocates so far."""
        return self._grown_bytes + EFFECT_COPIES * max(0, self._effect_bytes)

    def _check(self, size: int, total: int) -> None:
        if self._quota is not None and (refusal := self._quota.refusal(size, total)) is not None:
            raise CommandError(refusal)
