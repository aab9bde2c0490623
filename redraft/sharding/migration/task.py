"""Executes one live slot migration.

The source's leader drives a migration recorded in the cluster metadata. It copies the keys in chunks through the
destination's log while still serving clients, then resends changed keys until few remain. It then freezes the slots,
seals them in its own log, and sends the last changes with the internal command (`internal_client`) that transfers
ownership. Clients never see a key in two places or in none, and pause for two commits: the seal and the last chunk.

| step | log | command |
|---|---|---|
| start an attempt | destination | RECEIVE |
| copy the keys | destination | BULK |
| delete stale functions and scripts | destination, if it has no slots | CLEAR-LIBRARY |
| copy changed keys | destination | BRING |
| copy LRU or LFU history (`usage_transfer`) | destination | USAGE |
| freeze the slots | source | SEAL |
| copy the last changes and transfer ownership | destination | OWN |
| release the source's keys for deletion | source | GIVE |
| finish the migration | metadata group | `EndMove` |
| delete leftovers incrementally | both | CLEAR |

A failure before OWN loses the attempt but no data. A source leader that finds the slots sealed asks the destination to
decline them, then takes them back (UNSEAL). If the destination already owns them, the migration is completed instead.
Cancellation works the same way. The destination's log alone decides the outcome.

Only the leader that has tracked changes since the attempt began knows what remains to be copied. So it must propose the
source's commands itself, in its own term, or abandon the attempt; they are never forwarded to a later leader.

Most steps wait only for a lock on their whole shard, but the seal waits for all the source's cross-shard transactions.
Their writes precede the seal and are copied as changes. After the seal, no transaction can use the source until
the slots have an owner. A flush or swap of a source database restarts the attempt.

See `manager` for scheduling, `chunks` for chunk contents, and `payload_elision` for nodes that host both shards.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Sized
from functools import partial

from redraft.cluster.slot_moves import EndMove, SlotMove
from redraft.commands import errors
from redraft.commands.slot_moves import DECLINED, MISSED, MORE, OWNED, pack_slots
from redraft.commands.slot_patches import PATCH_SUFFIX
from redraft.error_codes import NO_DISK, NODE_FULL, STALE_MIGRATION
from redraft.errors import CommandError
from redraft.ids import GroupId
from redraft.keyspace import bulk, library
from redraft.keyspace.bulk import CONTINUATION_SUFFIX, IDEMPOTENCY_DB, Bulk, Portion, Recipe
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import ColdKey, ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.indexes import encode_definitions
from redraft.keyspace.key_set import whole_shard
from redraft.keyspace.ownership import first_attempt
from redraft.keyspace.usage import KeyspaceUsage
from redraft.levels import TRANSACTIONS, USAGE_HISTORY
from redraft.node.base.coroutines import Future, sleep
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import NodeState
from redraft.node.replica.locks.table import Turn
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext
from redraft.resp.encoder import encode
from redraft.sharding.migration.chunks import InitialCopy, cold_keys, record_chunks
from redraft.sharding.migration.index_pacing import IndexPacing
from redraft.sharding.migration.internal_client import InternalCommand, JobFailedError, ShardLogs, expect, ignore_reply
from redraft.sharding.migration.paged_copies import NamedKey, PagedCopies
from redraft.sharding.migration.payload_elision import PayloadElision
from redraft.sharding.migration.throttle import MAX_URGENCY, MigrationThrottle
from redraft.sharding.migration.usage_transfer import UsageTransfer
from redraft.slots import in_ranges, key_slot
from redraft.values.btree.paged import Paged

log = logging.getLogger("redraft.cluster")

FEW_CHANGES = 100
"""The slots are sealed once at most this many changed keys remain to be sent, and a round no longer halves them."""
FEWEST_CHANGES = 10
"""The slots are sealed in any case once at most this many remain. A hundred make the pause two milliseconds longer."""
FEW_EXPIRED, EXPIRY_WAIT_MS = 20_000, 200
"""With more expired keys than this, the seal waits as long as some are deleted in each such interval."""
MAX_ROUNDS = 20
"""After this many rounds of sending changes, the slots are sealed however many remain."""
THROTTLED_CHANGES = 1000
"""Catch-up rounds with fewer changed keys than this are not throttled."""
FEW_PAGED_CHUNKS, THROTTLED_CHUNKS = 8, 64
"""Changed paged values get more rounds until one took at most this many chunks; and the same for the throttle."""
PREFETCHED_CHANGES = 1000
"""The number of changed keys whose cold values are prefetched together."""
MAX_MISSES = 4
UNELIDED_CHUNKS = 32
"""Number of chunks sent in full after `MAX_MISSES` consecutive elision misses on the destination's leader."""
COPIES = "copies"
"""The initial copy phase."""
FINAL_ATTEMPT = 1 << 62
"""An attempt number that is higher than any real one."""
CLOCK_TOLERANCE_MS = 1000
"""Two shards' replicated clocks count as equal if they differ by at most this much."""
PERSISTENT_ERRORS = (*(b"-" + text.encode() for text in (errors.OUT_OF_MEMORY, NO_DISK, NODE_FULL)), b"-ERR ")
"""Destination errors (other than `STALE_MIGRATION`) that persist until an operator acts.

Other errors are transient: the node is not the leader, or not yet."""


class MigrationProgress:
    """The progress of one migration."""

    __slots__ = (
        "attempts",
        "began_ms",
        "changed",
        "is_stuck",
        "keys",
        "pause_us",
        "percent",
        "phase",
        "problem",
        "size_bytes",
        "started_ns",
        "stuck_percent",
        "urgency",
        "waits",
        "was_rejected",
    )  # fmt: skip

    def __init__(self, started_ns: int, began_ms: int) -> None:
        self.started_ns = started_ns
        self.began_ms = began_ms
        """Start time, by the source shard's replicated clock."""
        self.attempts = 0
        self.waits = 0
        """Retries spent on the destination deleting earlier leftovers; these are not counted as attempts."""
        self.phase = "waits"
        self.urgency = MAX_URGENCY
        """Priority relative to client traffic; higher means less throttling (`throttle`)."""
        self.percent = 0
        """The percentage that was copied, not counting keys that have changed since."""
        self.keys = 0
        """How many keys were copied; a key that changed and was copied again counts twice."""
        self.size_bytes = 0
        self.pause_us = 0
        """The longest time that the slots were frozen."""
        self.changed: Sized = ()
        """The keys that have changed since they were copied."""
        self.is_stuck = False
        """Whether the last attempt failed with a persistent error."""
        self.problem = ""
        """Description of the last persistent error."""
        self.was_rejected = False
        """Whether that error came from the destination, which then lacked room."""
        self.stuck_percent = 0
        """How much was copied when that error occurred."""

    def record_problem(self, problem: str, *, was_rejected: bool = False) -> None:
        """Note that an attempt has failed with a persistent error."""
        self.is_stuck = True
        self.phase = "is stuck"
        self.problem = problem
        self.was_rejected = was_rejected
        self.stuck_percent = self.percent

    def has_unsolved_problem(self) -> bool:
        """Whether there was a persistent error, and no retry has got further."""
        return bool(self.problem) and self.percent <= self.stuck_percent


class MigrationTask:
    """Runs one migration attempt on the source's leader."""

    def __init__(
        self,
        node: NodeResources[ShardContext],
        payload_elision: PayloadElision,
        number: int,
        move: SlotMove,
        progress: MigrationProgress,
        throttle: MigrationThrottle,
        logs: ShardLogs,
    ) -> None:
        self._logs = logs
        self._throttle = throttle
        self._node = node
        self._payload_elision = payload_elision
        self._number = number
        self._move = move
        self.progress = progress
        self._shard_ctx = node.shards[shard_index_of(move.source)]
        self._keyspace = self._shard_ctx.shard.keyspace
        self._slots = in_ranges(move.slots)
        self._changed: dict[tuple[bytes, bytes], None] = {}
        """Ordered set of (database, key) pairs changed since they were copied."""
        progress.changed = self._changed
        self._usage = UsageTransfer(self._keyspace, self._slots, partial(_uses_to_send, node, self._shard_ctx))
        self._paged = PagedCopies(self._keyspace.cold_store.pages, self._changed)
        self._indexing = IndexPacing(node, self._shard_ctx, move.to, logs)
        self._copy: InitialCopy | None = None
        self._misses = 0
        """Number of consecutive elision misses (`payload_elision`)."""
        self._unelided_until = 0
        """Chunks numbered below this are sent in full."""
        self._last_divided: NamedKey | None = None
        """The key of the last portion in a BULK."""
        self._next_chunk = 0
        """The number of the next chunk."""
        self._is_invalidated = False
        """Whether a database was flushed during this attempt."""
        self._ahead_ms = -FINAL_ATTEMPT, FINAL_ATTEMPT
        """Lower and upper bound on how far the destination's replicated clock is ahead of the source's."""
        self._sent_ms = 0
        """When the last command for the destination was built, by the source's replicated clock."""
        self._last_key = b""
        """Last key of the most recently answered chunk. An oversized key is always last in its chunk."""
        self.term = self._shard_ctx.shard.raft.term
        self._attempt = 0
        self._begin_attempt()

    def _begin_attempt(self) -> None:
        self._has_shifted = False
        self._attempt = first_attempt(self.term) + (self.progress.attempts + self.progress.waits)
        self.progress.attempts += 1
        self.progress.urgency = MAX_URGENCY

    def _count_as_wait(self) -> None:
        """Exclude this attempt, which copies no keys, from the reported count. Its number stays used."""
        self.progress.attempts -= 1
        self.progress.waits += 1

    # Keyspace observer (see `Keyspace.observe`).

    def on_write(self, database: Database, key: bytes, notify: bool) -> None:
        """Record that a key is about to change."""
        if key_slot(key) in self._slots:
            self._track_change(b"%d" % self._keyspace.number_of(database), key)

    def on_replace(self, number: int) -> None:
        """Invalidate the attempt, because a database is about to be emptied."""
        self._is_invalidated = True

    def _on_idempotency_record(self, database: Database, key: bytes, notify: bool) -> None:
        if key_slot(key) in self._slots:
            self._track_change(IDEMPOTENCY_DB, key)

    def _track_change(self, number: bytes, key: bytes) -> None:
        if self._copy is None or not self._copy.is_ahead(number, key):
            self._changed[number, key] = None

    # The steps.

    def _for_destination(self, *words: bytes) -> InternalCommand:
        """A command for the destination's log."""
        self._sent_ms = self._shard_ctx.clocks.now_ms()
        return InternalCommand(self._move.to, [b"REDRAFT", words[0], b"%d" % self._number, *words[1:]])

    async def _call_source(self, *words: bytes) -> bytes:
        """Log a command in the source, in this leader's own term, and return its reply."""
        argv = [b"REDRAFT", words[0], b"%d" % self._number, *words[1:]]
        return await self._logs.call(InternalCommand(self._move.source, argv, self.term))

    def _initial_slots(self, group: GroupId) -> bytes:
        """Return a shard's initial slots, encoded; they apply until its first migration."""
        return pack_slots(self._node.config.metadata.initial_slots(group))

    async def run(self) -> None:
        """Run the migration, resuming from the state recorded in the logs."""
        try:
            await self._resume()
            return
        except JobFailedError as error:
            answers = error.args  # the error itself would keep its frames, and so paged snapshots, in a cycle
        except ColdReadError as error:
            self.progress.record_problem(f"shard {self._move.source} cannot read the key {error.key[:80]!r}: {error}")
            log.warning("move %d failed and will be retried: %s", self._number, self.progress.problem)
            raise JobFailedError from None
        (answer,) = answers or (b"",)
        if answer.startswith(PERSISTENT_ERRORS) and not answer.startswith(b"-" + STALE_MIGRATION.encode()):
            await self._report_rejection(answer)
        raise JobFailedError(*answers)

    async def _report_rejection(self, answer: bytes) -> None:
        """Report a persistent rejection, and have the destination delete the keys copied so far."""
        text = answer[1:].decode("latin-1").strip()
        self._begin_attempt()
        self._count_as_wait()
        self.progress.record_problem(
            f"shard {self._move.to} rejected the chunk ending at key {self._last_key[:80]!r}: {text}", was_rejected=True
        )
        log.warning("move %d failed and will be retried: %s", self._number, self.progress.problem)
        if not is_sealed(self._shard_ctx, self._number):  # if sealed, unsealing comes first: clients are waiting
            await self._receive()

    async def _resume(self) -> None:
        ownership = self._keyspace.ownership
        leaving = None if ownership is None else ownership.leaving.get(self._number)
        if leaving is not None and not leaving.is_transferred:
            await self._resolve_seal()
        elif leaving is None and self._move.is_cancelled:
            answer = await self._decline(FINAL_ATTEMPT)  # a later leader may not know yet that it is cancelled
            if answer == encode(OWNED, 2):
                await self._redo_seal()
                return
            expect(answer, DECLINED)
            self._end(is_done=False)
        elif leaving is None:
            await self._migrate()
        else:
            self._end(is_done=True)

    async def _resolve_seal(self) -> None:
        """Resolve sealed slots: complete the transfer if the destination owns them, otherwise unseal."""
        self.progress.phase = "finds out"
        answer = await self._decline(self._attempt)
        if answer == encode(OWNED, 2):
            await self._give()
            return
        expect(answer, DECLINED)
        answer = await self._call_source(b"UNSEAL")
        expect(answer)

    async def _redo_seal(self) -> None:
        """Redo a seal lost from the source's log (`redraft recover`); the destination already owns the slots."""
        await self._seal()
        await self._give()

    async def _seal(self) -> None:
        """Freeze the slots in memory and log the seal, which keeps them frozen from then on."""
        await self._await_transactions()
        self._shard_ctx.shard.closed |= self._slots
        self._node.slots_changed.emit()
        self._shard_ctx.blocking.end_straddling(self._slots)
        attempt = [b"%d" % self._attempt] if self._keyspace.library.replication.is_recording else []
        try:
            answer = await self._call_source(
                b"SEAL", pack_slots(self._move.slots), self._initial_slots(self._move.source), *attempt
            )
        finally:
            self._shard_ctx.shard.closed -= self._slots
            self._node.slots_changed.emit()
        expect(answer)

    async def _await_transactions(self) -> None:
        """Wait until the shard has no locks. It grants none while slots are closed."""
        locks = self._shard_ctx.locks
        while locks.held():
            is_free = Future[None]()
            turn = Turn(whole_shard(), partial(is_free.set, None))
            locks.enqueue(turn)
            try:
                await self._logs.wait_for(is_free)
            finally:
                locks.remove(turn)

    async def _decline(self, attempt: int) -> bytes:
        """Ask the destination to refuse the slots from now on. Returns DECLINED, or OWNED if it is too late."""
        slots = pack_slots(self._move.slots), self._initial_slots(self._move.to)
        return await self._logs.call(self._for_destination(b"DECLINE", b"%d" % attempt, *slots))

    async def _receive(self) -> bytes:
        """Have the destination delete leftovers of earlier attempts and accept this one. Returns its reply."""
        receive = b"%d" % self._attempt, pack_slots(self._move.slots), self._initial_slots(self._move.to)
        answer = encode(MORE, 2)
        while answer == encode(MORE, 2):
            answer = await self._logs.call(self._for_destination(b"RECEIVE", *receive))
        return answer

    async def _migrate(self) -> None:
        answer = await self._receive()
        if answer == encode(OWNED, 2):
            await self._redo_seal()
            return
        if answer.startswith(b"-" + STALE_MIGRATION.encode()):
            self._count_as_wait()
        self._on_time_answer(self._sent_ms, answer)
        await self._share_generations()
        await self._share_indexes()
        keyspace = self._keyspace
        keyspace.observe(self)
        keyspace.idempotency_records.on_change = self._on_idempotency_record
        try:
            await self._copy_all()
            await self._clear_stale_library()
            await self._copy_changes()
            while await self._is_expiring_many():
                await self._copy_changes()
            await self._cut_over()
            await self._send_usage(self._usage.outdated())  # last, so that it does not prolong the pause
            await self._logs.drain()
        finally:
            self._usage.close()
            self._paged.close()
            keyspace.stop_observing(self)
            keyspace.idempotency_records.on_change = None

    async def _share_generations(self) -> None:
        """In a split, copy the source's database generations to the destination, unless they are the defaults."""
        table = self._node.config.metadata
        generations = self._keyspace.generations
        is_split = not table.shards[self._move.to].slots
        if is_split and generations != [*range(len(generations))]:
            argv = [b"REDRAFT", b"GENERATIONS", *(b"%d" % generation for generation in generations)]
            expect(await self._logs.call(InternalCommand(self._move.to, argv)))

    async def _share_indexes(self) -> None:
        """In a split, have the keys indexed as they arrive, so that no search waits for that after the cut-over."""
        definitions = self._keyspace.library.indexes
        if definitions and not self._node.config.metadata.shards[self._move.to].slots:
            argv = [b"REDRAFT", b"EXPECT-INDEXES", encode_definitions(definitions)]
            expect(await self._logs.call(InternalCommand(self._move.to, argv)))

    async def _clear_stale_library(self) -> None:
        """Make sure that a destination without slots ends up with exactly the library that OWN brings."""
        table = self._node.config.metadata
        if table.level >= TRANSACTIONS and not table.shards[self._move.to].slots:
            expect(await self._logs.call(InternalCommand(self._move.to, [b"REDRAFT", b"CLEAR-LIBRARY"])))

    async def _copy_all(self) -> None:
        progress = self.progress
        progress.phase = COPIES
        progress.percent = 0
        progress.keys = 0
        progress.size_bytes = 0
        progress.is_stuck = False
        progress.urgency = 0
        copy = InitialCopy(
            self._keyspace, self._move.slots, self._changed, self._paged, is_quiet=self._throttle.is_quiet
        )
        self._copy = copy
        await self._prefetch(copy.cold_keys_ahead())
        for recipe, found in copy:
            progress.percent = min(99, copy.percent())  # the cursor passes a large value before it is copied
            await self._send_bulk(recipe, found)
            await self._send_usage(self._usage.of_keys(found.database, found.all_keys()))
            await self._indexing.limit_backlog()
            await self._prefetch(copy.cold_keys_ahead())
        self._copy = None
        await self._logs.drain()  # wait for all replies: elision misses count as changed keys
        await self._indexing.drain()

    async def _prefetch(self, keys: Iterable[ColdKey]) -> None:
        """If the disk is slow, wait until a background job has read the keys."""
        await self._logs.wait_for(self._node.memory.prefetcher.read(keys))

    async def _copy_changes(self) -> None:
        """Copy changed keys in rounds until few remain."""
        self.progress.phase = "follows"
        self.progress.percent = 100
        await self._send_usage(self._usage.outdated())
        before = FINAL_ATTEMPT
        paged_chunks = FINAL_ATTEMPT
        for _ in range(MAX_ROUNDS):
            # With more changes the answer does not matter, and visiting them all would be one long step.
            has_much_paged = len(self._changed) < THROTTLED_CHANGES and self._has_paged_changes(
                are_patches_long=paged_chunks > FEW_PAGED_CHUNKS
            )
            has_few = len(self._changed) <= FEWEST_CHANGES or before // 2 < len(self._changed) <= FEW_CHANGES
            if has_few and not has_much_paged:
                break
            if len(self._changed) < THROTTLED_CHANGES and not (has_much_paged and paged_chunks >= THROTTLED_CHUNKS):
                self.progress.urgency = MAX_URGENCY
            elif len(self._changed) > before // 2:
                self.progress.urgency += 1
            is_converging = len(self._changed) <= before // 2
            before = len(self._changed)
            self._paged.chunks = 0
            changes = self._take_changes()
            for first in range(0, len(changes), PREFETCHED_CHANGES):
                batch = changes[first : first + PREFETCHED_CHANGES]
                await self._prefetch(cold_keys(self._keyspace, batch))
                for chunk in self._chunks(batch):
                    await self._bring(chunk)
            paged_chunks = self._paged.chunks
            if paged_chunks:
                await (
                    self._logs.drain()
                )  # the next round then has the changes that were made while this one was in flight
            if before > FEW_CHANGES:  # the last rounds must stay short
                if is_converging:  # otherwise waiting would leave more changes for the pause
                    await self._indexing.drain()
                await self._send_usage(self._usage.outdated())
        self.progress.urgency = MAX_URGENCY
        await self._logs.drain()

    async def _is_expiring_many(self) -> bool:
        """Whether active expiry is reducing a large backlog. The cut-over would send those keys while writes wait."""
        databases = [*self._keyspace.databases.values()]
        if sum([database.count_expired(self._expiry_ms()) for database in databases]) <= FEW_EXPIRED:
            return False
        before = sum([database.deadlines.size for database in databases])
        await self._logs.wait_for(sleep(self._node, EXPIRY_WAIT_MS))
        self._check_not_aborted()
        return sum([database.deadlines.size for database in databases]) < before

    def _has_paged_changes(self, *, are_patches_long: bool) -> bool:
        """Whether sending the changed paged values may take many chunks."""
        databases = self._keyspace.by_label()
        for named in self._changed:
            stored: object = databases[named[0]].resident(named[1])  # paged values never spill
            if isinstance(stored, Paged) and (are_patches_long or not self._paged.can_patch(named, stored)):
                return True
        return False

    async def _cut_over(self) -> None:
        """Seal the slots, copy the remaining changes and transfer ownership."""
        self.progress.phase = "seals"
        closed_ns = self._node.clock.monotonic_ns()
        self._check_not_aborted()
        await self._seal()
        last: list[bytes] = []
        for chunk in self._chunks(dict.fromkeys([*self._expired_keys(), *self._take_changes()])):
            if last:
                await self._bring(last)
            last = chunk
        for chunk in self._chunks(self._take_changes()):
            last += chunk  # keys removed while the slots were frozen: little more than names
        sources = library.encode(self._keyspace.library.snapshot())
        answer = await self._logs.call(self._chunk_command(b"OWN", *_counts_of(last), sources, *last))
        self._last_key = last[-2] if last else b""
        expect(answer)
        self._node.slot_map.completed_moves.add(self._number)
        self._node.slots_changed.emit()
        self.progress.pause_us = max(self.progress.pause_us, (self._node.clock.monotonic_ns() - closed_ns) // 1000)
        await self._give()

    async def _give(self) -> None:
        answer = await self._call_source(b"GIVE")
        expect(answer)
        self._end(is_done=True)

    def _end(self, *, is_done: bool) -> None:
        def log_failure(error: CommandError | None) -> None:
            if error is not None:
                log.debug("move %d finished, but recording it in the cluster metadata failed: %s", self._number, error)

        self.progress.phase = "is over"
        progress = self.progress
        stats = progress.keys, progress.size_bytes, progress.pause_us, progress.attempts
        self._node.network.proposals.propose(
            EndMove(self._number, is_done, *stats, progress.began_ms, self._shard_ctx.clocks.now_ms()), log_failure
        )

    # Chunks.

    async def _send_bulk(self, recipe: Recipe, found: Bulk) -> None:
        """Send the BULK command for a recipe's keys. It is pipelined: later commands do not wait for its reply."""
        sent_ms = self._shard_ctx.clocks.now_ms()
        keys = found.all_keys()
        data = bulk.encode(found)
        origin = (
            self._payload_elision.encode_origin(self._move, recipe, found, data) if self._may_elide(recipe) else b""
        )
        if type(recipe) is Portion:
            self._last_divided = recipe.database, recipe.key

        def handle_reply(answer: bytes) -> None:
            self._last_key = keys[-1]
            if answer == encode(MISSED, 2):
                self._misses += 1
                if self._misses >= MAX_MISSES:
                    self._unelided_until = self._next_chunk + UNELIDED_CHUNKS
                self._changed.update({(recipe.database, key): None for key in keys})
                if type(recipe) is Portion:
                    self._paged.on_missed((recipe.database, recipe.key))
                return
            if origin:
                self._misses = 0
            self._on_time_answer(sent_ms, answer)

        count = 0 if found.database.endswith(CONTINUATION_SUFFIX) else len(keys)
        await self._logs.send(self._chunk_command(b"BULK", count, len(data), origin, data), handle_reply)

    async def _send_usage(self, histories: Iterable[bytes]) -> None:
        """Send usage history without waiting for the answers. Losing it does not fail the move."""
        for history in histories:
            await self._logs.send(self._for_destination(b"USAGE", history), ignore_reply)

    def _may_elide(self, recipe: Recipe) -> bool:
        """Whether payload elision applies: some node hosts both shards, and misses have not suspended it."""
        if self._node.memory.prefetcher.is_active:
            return False  # the other replicas would have to read from disk too
        if type(recipe) is Portion and type(self._keyspace.database(int(recipe.database)).stored(recipe.key)) is Cold:
            return False  # probably cold on the other replicas too
        if type(recipe) is Portion and (recipe.database, recipe.key) in self._changed:
            return False  # it is of an earlier state
        if type(recipe) is Portion and not recipe.start and (recipe.database, recipe.key) == self._last_divided:
            return False  # after a miss, the next portions would add members that the abandoned copy already has
        source, to = (self._node.config.metadata.shards[group].replicas for group in (self._move.source, self._move.to))
        return self._next_chunk >= self._unelided_until and not {*source}.isdisjoint(to)

    async def _bring(self, chunk: list[bytes]) -> None:
        """Send a pipelined BRING command for a chunk of keys and records."""
        sent_ms = self._shard_ctx.clocks.now_ms()
        last_key = chunk[-2]

        def handle_reply(answer: bytes) -> None:
            self._last_key = last_key
            self._on_time_answer(sent_ms, answer)

        await self._logs.send(self._chunk_command(b"BRING", *_counts_of(chunk), *chunk), handle_reply)

    def _chunk_command(self, word: bytes, keys: int, size_bytes: int, *words: bytes) -> InternalCommand:
        """Build the command for the next chunk, and add it to the progress counters."""
        self._check_not_aborted()
        self.progress.keys += keys
        self.progress.size_bytes += size_bytes
        number = self._next_chunk
        self._next_chunk = self._next_chunk + 1
        return self._for_destination(
            word, b"%d" % self._attempt, b"%d" % number, b"%d" % self._clock_offset_ms(), *words
        )

    def _on_time_answer(self, sent_ms: int, answer: bytes) -> None:
        """Narrow the clock offset bounds using the time in the destination's reply. Raises JobFailedError."""
        if not answer.startswith(b":"):
            raise JobFailedError(answer)
        time_ms = int(answer[1:])
        least = time_ms - self._shard_ctx.clocks.now_ms()
        most = time_ms - sent_ms
        low = max(least, self._ahead_ms[0])
        high = min(most, self._ahead_ms[1])
        self._ahead_ms = (low, high) if low <= high else (least, most)  # reset if a clock jumped

    def _clock_offset_ms(self) -> int:
        """Return the offset to add to expiry times on the destination. It is 0 unless the clocks provably differ; a
        slow reply is no evidence of that. It never returns to 0 within an attempt. Raises JobFailedError."""
        if self._shard_ctx.shard.executor.fence is not None:  # they are those of another cluster
            if self._has_shifted:
                raise JobFailedError
            return 0
        low, high = self._ahead_ms
        offset_ms = min(max(0, low), high)
        if abs(offset_ms) <= CLOCK_TOLERANCE_MS:
            return 1 if self._has_shifted else 0
        self._has_shifted = True
        return offset_ms

    def _check_not_aborted(self) -> None:
        """Raise JobFailedError if the attempt was invalidated or the migration cancelled."""
        move = self._node.config.metadata.moves.get(self._number)
        is_cancelled = move is None or (move.is_cancelled and not is_sealed(self._shard_ctx, self._number))
        if self._is_invalidated or is_cancelled or self._shard_ctx.shard.keyspace is not self._keyspace:
            raise JobFailedError

    def _chunks(self, keys: Iterable[tuple[bytes, bytes]]) -> Iterator[list[bytes]]:
        now_ms = self._expiry_ms()
        return record_chunks(self._keyspace, keys, self._changed, self._paged, now_ms, is_quiet=self._throttle.is_quiet)

    def _take_changes(self) -> list[tuple[bytes, bytes]]:
        changed = [*self._changed]
        self._changed.clear()
        self._usage.invalidate(changed)
        return changed

    def _expiry_ms(self) -> int:
        """The time by which keys have expired for good. A standby's source may yet extend any deadline."""
        return self._shard_ctx.shard.applied.time_ms if self._shard_ctx.shard.executor.fence is None else 0

    def _expired_keys(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys that are expired, or have expired fields, at the seal; the destination may consider them live."""
        now_ms = self._expiry_ms()
        for number, database in self._keyspace.databases.items():
            for key in (*database.due(now_ms), *database.field_deadlines.firsts.index.due(now_ms)):
                if key_slot(key) in self._slots:
                    yield b"%d" % number, key


def _counts_of(chunk: list[bytes]) -> tuple[int, int]:
    """Return a chunk's key count, excluding continuations of large values, and its size in bytes."""
    return sum(not number.endswith((CONTINUATION_SUFFIX, PATCH_SUFFIX)) for number in chunk[::3]), sum(map(len, chunk))


def is_sealed(shard_ctx: ShardContext, number: int) -> bool:
    """Whether the source's log has sealed a migration's slots."""
    ownership = shard_ctx.shard.keyspace.ownership
    return ownership is not None and number in ownership.leaving


def _uses_to_send(node: NodeState[ShardContext], source: ShardContext) -> KeyspaceUsage | None:
    is_needed = node.settings.maxmemory_policy.endswith(("-lru", "-lfu"))
    return source.shard.executor.accesses.uses if is_needed and node.config.metadata.level >= USAGE_HISTORY else None
