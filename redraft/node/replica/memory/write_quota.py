"""Admission of writes that can allocate far more memory than their request has bytes (`commands.growth`).

A logged write must be applied by every replica and after every restart, so the leader decides before it logs one:

1. It estimates the write from the applied state, allowing for the writes that are still unapplied. If that fits, it
   reserves the memory and logs the write as usual.
2. If not, the client's earlier writes are applied first, and eviction can catch up.
3. If it still does not fit, or cannot be estimated in advance, the write is executed speculatively like a script
   (`shard.speculation`). There it is measured against the exact state that it will see, and logged only if it fits.
   So is a write whose estimate finds it invalid (`RefusedWriteError`), which thus fails without being logged.

The log therefore holds ordinary commands only, and applying it never depends on a limit.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable

from redraft.commands import errors
from redraft.commands.command import (
    ALLOCATES_LITTLE,
    UNCHECKED_PAGED_BYTES,
    Basis,
    Command,
    Growth,
    Kind,
    RefusedWriteError,
)
from redraft.commands.context import Context
from redraft.commands.growth import LINKS
from redraft.commands.lock_keys import keys_of
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.waiters import DbKey
from redraft.node.replica.access.link_check import LinkCheck
from redraft.node.replica.memory.memory_quota import MAX_GROWTH, MemoryQuota
from redraft.node.sessions.memory_limits import MemoryLimits
from redraft.shard.shard import Shard
from redraft.shard.speculation_meter import UNCHECKED_BYTES

MIN_OVERSHOOT_BYTES = 64 << 20
"""As in Redis, a command, transaction or script that has begun may exceed `maxmemory`: here by `maxmemory` again, or by
this much if that is more."""
NO_MEMORY = "OOM the write does not fit in this node's memory: write less data at a time, or free some"

Call = tuple[Command, list[bytes], int]
"""A write, its arguments and its database."""


class Verdict(enum.Enum):
    """How the dispatcher must handle a group of writes."""

    LOG = enum.auto()
    WAIT = enum.auto()
    TRY = enum.auto()
    FOLLOW = enum.auto()
    """Like `TRY`, and some may have to follow links (`commands.links`)."""


def _needs_speculation(basis: Basis, *, relocates: bool, replaces_keys: bool) -> bool:
    """Whether the applied state is no basis for an estimate, given what the unapplied writes do."""
    if basis is Basis.PARAMETERS:
        return replaces_keys
    return basis is Basis.KEYSPACE or (basis is Basis.SOURCES and relocates)


def _may_replace_key(growth: Growth | None) -> bool:
    """Whether a write may move, copy or create a value whose later growth matters."""
    return growth is not None and (growth.replaces_key or growth.basis not in ALLOCATES_LITTLE)


class WriteQuota:
    """Admits the writes of one shard."""

    def __init__(self, settings: Settings, limits: MemoryLimits, memory_quota: MemoryQuota, shard: Shard) -> None:
        self._settings = settings
        self._limits = limits
        self._memory_quota = memory_quota
        self._shard = shard
        self.link_check = LinkCheck(shard)
        self._empty: Context | None = None

    def admit(self, calls: Iterable[Call], *, may_wait: bool) -> Verdict:
        """Decide about writes that are added to the open batch next, and reserve their memory unless they must wait."""
        batch = self._shard.batch
        # A copy is at most as large as its applied sources plus all data that unapplied writes can put into them.
        inflow = 0
        earlier_paged = 0
        earlier_possible = 0
        relocates = False
        replaces_keys = False
        redirects = False
        for unapplied in self._shard.unapplied():
            inflow += unapplied.inflow_bytes + unapplied.logged_bytes * MAX_GROWTH
            earlier_paged += unapplied.paged_bytes
            earlier_possible += unapplied.possible_bytes
            relocates = relocates or unapplied.relocates
            replaces_keys = replaces_keys or unapplied.replaces_keys
            redirects = redirects or unapplied.redirects
        size = 0
        added = 0
        paged = 0
        possible = 0
        is_known = True
        is_relocating = False
        is_replacing = False
        is_redirecting = False
        follows_links = False
        has_script = False
        for command, argv, database in calls:
            growth = command.growth
            if command.links is not None and command.kind is Kind.DATA_WRITE:
                follows_links |= self.link_check.admit(command.links, [argv], database, batch, has_script=has_script)
            has_script = has_script or command.is_speculative
            if growth is not None and growth.paged is not None:
                is_known = is_known and (not redirects or growth.is_bounded(argv))
                held = growth.paged_bytes(self._context(database), argv)
                if held > UNCHECKED_PAGED_BYTES:
                    size += held
                else:
                    paged += max(held, self._hidden_bytes(argv)) if redirects else held
            elif command.is_speculative or (growth is not None and growth.redirects):
                redirects = True
                is_redirecting = True
            if command.is_speculative or (growth is not None and growth.replaces_key):
                replaces_keys = is_replacing = True
            if command.is_speculative or (growth is not None and growth.basis is Basis.RELOCATION):
                relocates = True
                is_relocating = True
            elif growth is None or (growth.applies is not None and not growth.applies(argv)):
                inflow += sum(map(len, argv)) * MAX_GROWTH
            elif growth.basis is Basis.RARE and replaces_keys:
                possible += growth.max_bytes(argv)
            elif _needs_speculation(growth.basis, relocates=relocates, replaces_keys=replaces_keys):
                is_known = False
            else:
                try:
                    own = growth.stored_bytes(self._context(database), argv)
                    if relocates:  # the target may be gone by then
                        self._empty = self._empty or Context(Keyspace(), writes=False)
                        own = max(own, growth.stored_bytes(self._empty, argv))
                except RefusedWriteError as error:
                    own = error.size_bytes
                    is_known = False
                    replaces_keys = is_replacing = True
                size += own + inflow + added if growth.basis is Basis.SOURCES else own
                added += own
        fits = not size or batch.reserved_bytes + size <= UNCHECKED_BYTES or self._fits(size)
        # Small writes often share pages, so their sum only makes them wait, or has their transaction measured.
        if fits and paged and (together := paged + may_wait * earlier_paged) > UNCHECKED_PAGED_BYTES:
            fits = size + together <= self._limits.write_limit_bytes()
        if fits and is_known and possible:  # waiting would cost a commit for every few of these writes
            is_known = self._fits(size + possible + earlier_possible)
        if may_wait and not fits:
            return Verdict.WAIT
        batch.paged_bytes += paged
        batch.redirects = batch.redirects or is_redirecting
        batch.relocates = batch.relocates or is_relocating
        batch.replaces_keys = batch.replaces_keys or is_replacing
        batch.inflow_bytes += added
        if self._settings.maxmemory:
            self._memory_quota.remaining_bytes -= added // MAX_GROWTH
        if fits and is_known and not follows_links:
            batch.reserved_bytes += size
            batch.possible_bytes += possible
            return Verdict.LOG
        batch.expected_bytes += size
        return Verdict.FOLLOW if follows_links else Verdict.TRY

    def admit_run(self, command: Command, argvs: list[list[bytes]], database: int) -> Verdict:
        """Like `admit`, for calls of one command that may wait."""
        if command.growth is LINKS and command.links is not None:
            follows_links = self.link_check.admit(command.links, argvs, database, self._shard.batch)
            return Verdict.FOLLOW if follows_links else Verdict.LOG
        return self.admit([(command, argv, database) for argv in argvs], may_wait=True)

    def admit_blocking(self, command: Command, argv: list[bytes], database: int) -> CommandError | None:
        """Admit a write that may block, or return its refusal. Such a write cannot be executed speculatively."""
        if self.admit([(command, argv, database)], may_wait=True) is Verdict.LOG:
            return None
        size = self._estimate(command, argv, database)
        if (refusal := self._refusal_beside_unapplied(size)) is not None:
            return CommandError(refusal)
        self._shard.batch.reserved_bytes += size
        return None

    def admit_commit(self, owner: object, calls: Iterable[Call], *, is_prepared: bool = False) -> str | None:
        """Reserve memory for a shard's part of a transaction until `release_commit`, or return its refusal. Its
        speculative run has shown that it fits alone, but may not have known of other unapplied writes."""
        sizes: dict[frozenset[DbKey], int] = {}  # all estimates start from the applied state, so repeats do not add up
        for call in calls:
            if (growth := call[0].growth) is not None and (growth.paged or growth.basis is not Basis.RELOCATION):
                keys = frozenset(keys_of([call]).writes)
                sizes[keys] = max(sizes.get(keys, 0), self._estimate(*call))
        if size := sum(sizes.values()):
            if not is_prepared and (refusal := self._refusal_beside_unapplied(size)) and self._limits.pending_bytes():
                return refusal
            self._limits.committing[owner] = size
        return None

    def fits_unseen(self, speculated: list[Call], direct: list[Call]) -> bool:
        """Whether the `direct` writes of a transaction's part are certain to fit, behind its others. Its coordinator
        has not seen their values."""
        return self._pages_fit(speculated, direct) and self._rare_growth_is_small(speculated, direct)

    def _rare_growth_is_small(self, speculated: list[Call], direct: list[Call]) -> bool:
        is_known = not any(_may_replace_key(command.growth) for command, _, _ in speculated)
        size = 0
        for command, argv, database in direct:
            if (growth := command.growth) is None:
                continue
            if growth.basis is Basis.RARE:
                size += self._estimate(command, argv, database) if is_known else growth.max_bytes(argv)
            is_known = is_known and not growth.replaces_key
        return size <= UNCHECKED_BYTES

    def _pages_fit(self, speculated: list[Call], direct: list[Call]) -> bool:
        size = 0
        redirects = any(command.growth and command.growth.redirects for command, _, _ in speculated)
        for command, argv, database in direct:
            if (growth := command.growth) is None:
                continue
            size += growth.paged_bytes(self._context(database), argv)
            if redirects and growth.paged is not None:
                if not growth.is_bounded(argv):
                    return False
                size += self._hidden_bytes(argv)
            redirects = redirects or growth.redirects
        return size <= UNCHECKED_PAGED_BYTES or self._refusal_beside_unapplied(size) is None

    def _hidden_bytes(self, argv: list[bytes]) -> int:
        """About what a bounded write holds of a paged value that an unapplied write has put under its key."""
        return len(argv) * self._settings.page_size

    def release_commit(self, owner: object) -> None:
        """End a reservation of `admit_commit`, if there is one."""
        self._limits.committing.pop(owner, None)

    def may_fill_at_commit(self) -> bool:
        """Whether the prepared transactions may reach `maxmemory`. Their clients' next writes must then see that."""
        if not self._settings.maxmemory:
            return False
        logged = sum([len(prepared.entry) for prepared in self._shard.keyspace.ledger.keyed.values()])
        return logged + sum(self._limits.committing.values()) // MAX_GROWTH >= self._memory_quota.remaining_bytes

    def _refusal_beside_unapplied(self, size: int) -> str | None:
        if size <= UNCHECKED_BYTES:
            return None
        return self.refusal(size, size + sum([batch.reserved_bytes for batch in self._shard.unapplied()]))

    def _estimate(self, command: Command, argv: list[bytes], database: int) -> int:
        assert command.growth is not None
        return command.growth.bytes_for(self._context(database), argv)

    def _context(self, database: int) -> Context:
        context = self._shard.executor.read_context
        if database < context.keyspace.limit:
            context.select(database)
        return context

    def _fits(self, size: int) -> bool:
        limits = self._limits
        maxmemory = self._settings.maxmemory
        used = limits.used_bytes()
        wanted = limits.pending_bytes() + size
        if maxmemory and used + wanted > maxmemory + min(maxmemory, self._memory_quota.reclaimable_bytes):
            return False
        return wanted <= limits.write_limit_bytes()

    # During speculative execution.

    def refusal(self, size: int, total: int) -> str | None:
        """The error for a write of `size` bytes, with which its batch allocates `total`; None if it fits."""
        limits = self._limits
        maxmemory = self._settings.maxmemory
        used = limits.used_bytes()
        elsewhere = limits.reserved_bytes(without=self._shard)
        if maxmemory and max(size, used + elsewhere) > maxmemory + max(maxmemory, MIN_OVERSHOOT_BYTES):
            return errors.OUT_OF_MEMORY
        return NO_MEMORY if total + elsewhere > limits.write_limit_bytes() else None

    def is_full(self) -> bool:
        """Whether the speculative writes so far have reached `maxmemory`, and nothing can be evicted."""
        return self._memory_quota.measures_full()
