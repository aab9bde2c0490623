"""Executes one live slot migration.

The source's leader drives a migration recorded in the cluster metadata. It copies the keys in chunks through the
destination's log while still serving clients, then resends changed keys until few remain. It then freezes the slots,
seals them in its own log, and sends the last changes with the internal command (`internal_client`) that transfers
ownership. Clients never see a key in two places or in none, and pause for two commits: the seal and the last chunk.

| step | log | command |
|---|---|---|
| start an attempt | destination | RECEIVE |
| copy the keys | destination | BULK |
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

See `manager` for scheduling, `chunks` for chunk contents, and `payload_elision` for nodes that host both shards.
"""

from __future__ import annotations

import logging
from collections.abc import Generator, Iterable, Iterator, Sized

from redraft.cluster.slot_moves import EndMove, SlotMove
from redraft.commands import errors
from redraft.commands.slot_moves import DECLINED, MISSED, MORE, OWNED, pack_slots
from redraft.errors import CommandError
from redraft.ids import GroupId
from redraft.keyspace import bulk, library
from redraft.keyspace.bulk import MORE_OF_IT, RECEIPTS, Bulk, Recipe
from redraft.keyspace.database import Database
from redraft.keyspace.ownership import STALE
from redraft.keyspace.usage import KeyspaceUses
from redraft.levels import BULKS, CHECKPOINTS, PORTIONS, USAGE_HISTORY
from redraft.node.base.slot_map import SlotMap, place_of
from redraft.node.base.state import NodeState
from redraft.node.migration.chunks import Copy, parts
from redraft.node.migration.internal_client import FailedError, Said, Steps, expect
from redraft.node.migration.payload_elision import Abridging
from redraft.node.migration.throttle import FULL_HASTE, MovePace
from redraft.node.migration.usage_transfer import UsageTransfer
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.shards.context import Side
from redraft.resp.encoder import encode
from redraft.slots import in_ranges, key_slot

log = logging.getLogger("redraft.cluster")

FEW_CHANGES = 100
"""The slots are sealed once at most this many changed keys remain to be sent, and a round no longer halves them."""
FEWEST_CHANGES = 10
"""The slots are sealed in any case once at most this many remain. A hundred make the pause two milliseconds longer."""
MOST_ROUNDS = 20
"""After this many rounds of sending changes, the slots are sealed however many remain."""
PACED_CHANGES = 1000
"""Catch-up rounds with fewer changed keys than this are not throttled."""
MOST_MISSES = 4
WHOLE_BULKS = 32
"""Number of chunks sent in full after `MOST_MISSES` consecutive elision misses on the destination's leader."""
COPIES = "copies"
"""The initial copy phase."""
FOR_GOOD = 1 << 62
"""An attempt number that is higher than any real one."""
CLOSE_MS = 1000
"""Two shards' replicated clocks count as equal if they differ by at most this much."""
REFUSALS = (b"-" + errors.OUT_OF_MEMORY.encode(), b"-" + errors.NO_DISK.encode(), b"-ERR ")
"""Destination errors (other than `STALE`) that persist until an operator acts. Other errors are transient: the node is
not the leader, or not yet."""


class Progress:
    """The progress of one migration."""

    __slots__ = (
        "attempts", "began_ms", "changed", "haste", "is_stuck", "keys", "pause_us", "percent", "phase", "problem",
        "size_bytes", "started_ns", "waits",
    )  # fmt: skip

    def __init__(self, started_ns: int, began_ms: int) -> None:
        self.started_ns = started_ns
        self.began_ms = began_ms
        """Start time, by the source shard's replicated clock."""
        self.attempts = 0
        self.waits = 0
        """Retries spent on the destination deleting earlier leftovers; these are not counted as attempts."""
        self.phase = "waits"
        self.haste = FULL_HASTE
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


class Carrier:
    """Runs one migration attempt on the source's leader."""

    def __init__(
        self,
        node: NodeState[Side],
        abridging: Abridging,
        changes: ConfigChanges,
        slot_map: SlotMap,
        number: int,
        move: SlotMove,
        progress: Progress,
        pace: MovePace,
    ) -> None:
        self._pace = pace
        self._node = node
        self._abridging = abridging
        self._changes = changes
        self._slot_map = slot_map
        self._number, self._move, self.progress = number, move, progress
        self._side = node.sides[place_of(move.source)]
        self._keyspace = self._side.shard.keyspace
        self._slots = in_ranges(move.slots)
        self._changed: dict[tuple[bytes, bytes], None] = {}
        """Ordered set of (database, key) pairs changed since they were copied."""
        progress.changed = self._changed
        self._usage = UsageTransfer(self._keyspace, self._slots, self._uses_to_send)
        self._copy: Copy | None = None
        self._misses = 0
        """Number of consecutive elision misses (`payload_elision`)."""
        self._whole_until = 0
        """Chunks numbered below this are sent in full."""
        self._next_part = 0
        """The number of the next chunk."""
        self._is_spoiled = False
        """Whether a database was flushed during this attempt."""
        self._ahead_ms = -FOR_GOOD, FOR_GOOD
        """Lower and upper bound on how far the destination's replicated clock is ahead of the source's."""
        self._said_ms = 0
        """When the last command for the destination was built, by the source's replicated clock."""
        self._last_key = b""
        """Last key of the most recently answered chunk. An oversized key is always last in its chunk."""
        self.term = self._side.shard.raft.term
        self._attempt = 0
        self._begin_attempt()

    def _begin_attempt(self) -> None:
        self._attempt = self.term << 32 | (self.progress.attempts + self.progress.waits)
        self.progress.attempts += 1
        self.progress.haste = FULL_HASTE

    def _count_as_wait(self) -> None:
        """Exclude this attempt, which copies no keys, from the reported count. Its number stays used."""
        self.progress.attempts -= 1
        self.progress.waits += 1

    # Keyspace observer (see `Keyspace.observe`).

    def on_write(self, database: Database, key: bytes, told: bool) -> None:
        """Record that a key is about to change."""
        if key_slot(key) in self._slots:
            self._note(b"%d" % self._keyspace.number_of(database), key)

    def on_replace(self, number: int) -> None:
        """Invalidate the attempt, because a database is about to be emptied."""
        self._is_spoiled = True

    def _on_receipt(self, database: Database, key: bytes, told: bool) -> None:
        if key_slot(key) in self._slots:
            self._note(RECEIPTS, key)

    def _note(self, number: bytes, key: bytes) -> None:
        if self._copy is None or not self._copy.is_ahead(number, key):
            self._changed[number, key] = None

    # The steps.

    def _to(self, *words: bytes) -> Said:
        """A command for the destination's log."""
        self._said_ms = self._side.clocks.now_ms()
        return Said(self._move.to, [b"REDRAFT", words[0], b"%d" % self._number, *words[1:]])

    def _here(self, *words: bytes) -> Said:
        return Said(self._move.source, [b"REDRAFT", words[0], b"%d" % self._number, *words[1:]], self.term)

    def _began_with(self, group: GroupId) -> bytes:
        """Return a shard's initial slots, encoded; they apply until its first migration."""
        return pack_slots(self._node.config.table.began_with(group))

    def steps(self) -> Steps:
        """Run the migration, resuming from the state recorded in the logs."""
        try:
            yield from self._go_on()
            return
        except FailedError as error:
            failed = error
        (answer,) = failed.args or (b"",)
        if answer.startswith(REFUSALS) and not answer.startswith(b"-" + STALE.encode()):
            yield from self._give_up(answer)
        raise failed

    def _give_up(self, answer: bytes) -> Steps:
        """Report a persistent rejection, and have the destination delete the keys copied so far."""
        text = answer[1:].decode("latin-1").strip()
        self._begin_attempt()
        self._count_as_wait()
        self.progress.is_stuck, self.progress.phase = True, "is stuck"
        self.progress.problem = (
            f"shard {self._move.to} rejected the chunk ending at key {self._last_key[:80]!r}: {text}"
        )
        log.warning("move %d failed and will be retried: %s", self._number, self.progress.problem)
        if not is_sealed(self._side, self._number):  # if sealed, unsealing comes first: clients are waiting
            yield from self._receive()

    def _go_on(self) -> Steps:
        ownership = self._keyspace.ownership
        leaving = None if ownership is None else ownership.leaving.get(self._number)
        if leaving is not None and not leaving.is_given:
            yield from self._undo()
        elif leaving is None and self._move.is_cancelled:
            answer = yield self._decline(FOR_GOOD)  # a later leader may not know yet that it is cancelled
            if answer == encode(OWNED, 2):
                yield from self._catch_up()
                return
            expect(answer, DECLINED)
            self._end(is_done=False)
        elif leaving is None:
            yield from self._carry()
        else:
            self._end(is_done=True)

    def _undo(self) -> Steps:
        """Resolve sealed slots: complete the transfer if the destination owns them, otherwise unseal."""
        self.progress.phase = "finds out"
        answer = yield self._decline(self._attempt)
        if answer == encode(OWNED, 2):
            yield from self._give()
            return
        expect(answer, DECLINED)
        answer = yield self._here(b"UNSEAL")
        expect(answer)

    def _catch_up(self) -> Steps:
        """Redo a seal lost from the source's log (`redraft recover`); the destination already owns the slots."""
        yield from self._seal()
        yield from self._give()

    def _seal(self) -> Steps:
        """Freeze the slots in memory and log the seal, which keeps them frozen from then on."""
        self._side.shard.closed |= self._slots
        self._node.slots_changed.emit()
        self._side.blocking.end_parted(self._slots)
        try:
            answer = yield self._here(b"SEAL", pack_slots(self._move.slots), self._began_with(self._move.source))
        finally:
            self._side.shard.closed -= self._slots
            self._node.slots_changed.emit()
        expect(answer)

    def _decline(self, attempt: int) -> Said:
        return self._to(b"DECLINE", b"%d" % attempt, pack_slots(self._move.slots), self._began_with(self._move.to))

    def _receive(self) -> Generator[Said, bytes, bytes]:
        """Have the destination delete leftovers of earlier attempts and accept this one. Returns its reply."""
        receive = b"%d" % self._attempt, pack_slots(self._move.slots), self._began_with(self._move.to)
        answer = encode(MORE, 2)
        while answer == encode(MORE, 2):
            answer = yield self._to(b"RECEIVE", *receive)
        return answer

    def _carry(self) -> Steps:
        answer = yield from self._receive()
        if answer == encode(OWNED, 2):
            yield from self._catch_up()
            return
        if answer.startswith(b"-" + STALE.encode()):
            self._count_as_wait()
        self._on_time_answer(self._said_ms, answer)
        yield from self._share_generations()
        keyspace = self._keyspace
        keyspace.observe(self)
        keyspace.receipts.on_change = self._on_receipt
        try:
            yield from self._copy_all()
            yield from self._follow()
            yield from self._hand_over()
            yield from self._send_usage(self._usage.outdated())  # last, so that it does not prolong the pause
            yield None
        finally:
            self._usage.close()
            keyspace.stop_observing(self)
            keyspace.receipts.on_change = None

    def _share_generations(self) -> Steps:
        """In a split, copy the source's database generations to the destination, unless they are the defaults."""
        table, generations = self._node.config.table, self._keyspace.generations
        is_split = not table.shards[self._move.to].slots
        if is_split and table.level >= CHECKPOINTS and generations != [*range(len(generations))]:
            answer = yield Said(self._move.to, [b"REDRAFT", b"GENERATIONS", *(b"%d" % each for each in generations)])
            expect(answer)

    def _copy_all(self) -> Steps:
        progress = self.progress
        progress.phase, progress.percent, progress.keys, progress.size_bytes = COPIES, 0, 0, 0
        progress.is_stuck, progress.haste = False, 0
        divides, is_quiet = self._node.config.table.level >= PORTIONS, self._pace.is_quiet
        self._copy = copy = Copy(self._keyspace, self._move.slots, self._changed, divides=divides, is_quiet=is_quiet)
        for recipe, found in copy:
            progress.percent = copy.percent()
            yield self._bulk(recipe, found) if self._node.config.table.level >= BULKS else self._bring(found.words())
            yield from self._send_usage(self._usage.of_keys(found.database, found.all_keys()))
        self._copy = None
        yield None  # wait for all replies: elision misses count as changed keys

    def _follow(self) -> Steps:
        """Copy changed keys in rounds until few remain."""
        self.progress.phase, self.progress.percent = "follows", 100
        yield from self._send_usage(self._usage.outdated())
        before = FOR_GOOD
        for _ in range(MOST_ROUNDS):
            if len(self._changed) <= FEWEST_CHANGES or before // 2 < len(self._changed) <= FEW_CHANGES:
                break
            if len(self._changed) < PACED_CHANGES:
                self.progress.haste = FULL_HASTE
            elif len(self._changed) > before // 2:
                self.progress.haste += 1
            before = len(self._changed)
            for part in self._parts(self._take_changes()):
                yield self._bring(part)
            if before > FEW_CHANGES:  # the last rounds must stay short
                yield from self._send_usage(self._usage.outdated())
        self.progress.haste = FULL_HASTE
        yield None

    def _hand_over(self) -> Steps:
        """Seal the slots, copy the remaining changes and transfer ownership."""
        self.progress.phase = "seals"
        closed_ns = self._node.clock.monotonic_ns()
        self._check_goes_on()
        yield from self._seal()
        last: list[bytes] = []
        for part in self._parts([*self._take_due(), *self._take_changes()]):
            if last:
                yield self._bring(last)
            last = part
        for part in self._parts(self._take_changes()):
            last += part  # keys removed while the slots were frozen: little more than names
        sources = library.encode(self._keyspace.library.snapshot())
        answer = yield self._said_with(b"OWN", *_counts_of(last), sources, *last)
        self._last_key = last[-2] if last else b""
        expect(answer)
        self._slot_map.done.add(self._number)
        self._node.slots_changed.emit()
        self.progress.pause_us = max(self.progress.pause_us, (self._node.clock.monotonic_ns() - closed_ns) // 1000)
        yield from self._give()

    def _give(self) -> Steps:
        answer = yield self._here(b"GIVE")
        expect(answer)
        self._end(is_done=True)

    def _end(self, *, is_done: bool) -> None:
        def tell(error: CommandError | None) -> None:
            if error is not None:
                log.debug("move %d finished, but recording it in the cluster metadata failed: %s", self._number, error)

        self.progress.phase = "is over"
        progress = self.progress
        figures = progress.keys, progress.size_bytes, progress.pause_us, progress.attempts
        self._changes.ask(EndMove(self._number, is_done, *figures, progress.began_ms, self._side.clocks.now_ms()), tell)

    # Chunks.

    def _bulk(self, recipe: Recipe, found: Bulk) -> Said:
        """Build the BULK command for a recipe's keys. It is pipelined: later commands do not wait for its reply."""
        said_ms, keys, data = self._side.clocks.now_ms(), found.all_keys(), bulk.encode(found)
        origin = self._abridging.name(self._move, recipe, found, data) if self._may_be_abridged() else b""

        def hear(answer: bytes) -> None:
            self._last_key = keys[-1]
            if answer == encode(MISSED, 2):
                self._misses += 1
                if self._misses >= MOST_MISSES:
                    self._whole_until = self._next_part + WHOLE_BULKS
                self._changed.update({(recipe.database, key): None for key in keys})
                return
            if origin:
                self._misses = 0
            self._on_time_answer(said_ms, answer)

        count = 0 if found.database.endswith(MORE_OF_IT) else len(keys)
        return self._said_with(b"BULK", count, len(data), origin, data)._replace(hears=hear)

    def _uses_to_send(self) -> KeyspaceUses | None:
        is_needed = self._node.settings.maxmemory_policy.endswith(("-lru", "-lfu"))
        return self._side.shard.executor.uses if is_needed and self._node.config.table.level >= USAGE_HISTORY else None

    def _send_usage(self, histories: Iterable[bytes]) -> Steps:
        """Send usage history without waiting for the answers. Losing it does not fail the move."""
        for history in histories:
            yield self._to(b"USAGE", history)._replace(hears=lambda _: None)

    def _may_be_abridged(self) -> bool:
        """Whether payload elision applies: some node hosts both shards, and misses have not suspended it."""
        source, to = (self._node.config.table.shards[group].replicas for group in (self._move.source, self._move.to))
        return self._next_part >= self._whole_until and not {*source}.isdisjoint(to)

    def _bring(self, part: list[bytes]) -> Said:
        """Build a pipelined BRING command for a chunk of keys and records."""
        said_ms, last_key = self._side.clocks.now_ms(), part[-2]

        def hear(answer: bytes) -> None:
            self._last_key = last_key
            self._on_time_answer(said_ms, answer)

        return self._said_with(b"BRING", *_counts_of(part), *part)._replace(hears=hear)

    def _said_with(self, word: bytes, keys: int, size_bytes: int, *words: bytes) -> Said:
        """Build the command for the next chunk, and add it to the progress counters."""
        self._check_goes_on()
        self.progress.keys += keys
        self.progress.size_bytes += size_bytes
        number, self._next_part = self._next_part, self._next_part + 1
        return self._to(word, b"%d" % self._attempt, b"%d" % number, b"%d" % self._later_ms(), *words)

    def _on_time_answer(self, said_ms: int, answer: bytes) -> None:
        """Narrow the clock offset bounds using the timestamp in the destination's reply. Raises FailedError."""
        if not answer.startswith(b":"):
            raise FailedError(answer)
        time_ms = int(answer[1:])
        least, most = time_ms - self._side.clocks.now_ms(), time_ms - said_ms
        low, high = max(least, self._ahead_ms[0]), min(most, self._ahead_ms[1])
        self._ahead_ms = (low, high) if low <= high else (least, most)  # reset if a clock jumped

    def _later_ms(self) -> int:
        """Return the offset to add to expiry times on the destination. It is 0 unless the clocks provably differ; a
        slow reply is no evidence of that."""
        low, high = self._ahead_ms
        later_ms = min(max(0, low), high)
        return later_ms if abs(later_ms) > CLOSE_MS else 0

    def _check_goes_on(self) -> None:
        """Raise FailedError if the attempt was invalidated or the migration cancelled."""
        move = self._node.config.table.moves.get(self._number)
        is_cancelled = move is None or (move.is_cancelled and not is_sealed(self._side, self._number))
        if self._is_spoiled or is_cancelled or self._side.shard.keyspace is not self._keyspace:
            raise FailedError

    def _parts(self, places: Iterable[tuple[bytes, bytes]]) -> Iterator[list[bytes]]:
        divides, now_ms = self._node.config.table.level >= PORTIONS, self._side.shard.applied.time_ms
        return parts(self._keyspace, places, self._changed, now_ms, divides=divides, is_quiet=self._pace.is_quiet)

    def _take_changes(self) -> list[tuple[bytes, bytes]]:
        changed = [*self._changed]
        self._changed.clear()
        self._usage.invalidate(changed)
        return changed

    def _take_due(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys that are expired but not yet deleted at the seal; the destination may consider them live."""
        now_ms = self._side.shard.applied.time_ms
        for number, database in self._keyspace.databases.items():
            for _, key in database.due.irange(None, (now_ms + 1, b"")):
                if key_slot(key) in self._slots:
                    yield b"%d" % number, key


def _counts_of(part: list[bytes]) -> tuple[int, int]:
    """Return a chunk's key count, excluding continuations of large values, and its size in bytes."""
    return sum(not number.endswith(MORE_OF_IT) for number in part[::3]), sum(map(len, part))


def is_sealed(side: Side, number: int) -> bool:
    """Whether the source's log has sealed a migration's slots."""
    ownership = side.shard.keyspace.ownership
    return ownership is not None and number in ownership.leaving
