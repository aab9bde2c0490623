"""How one move of slots is carried out while clients use them.

Theory. The leader of the *source* carries a move out, which the config table names. It brings the keys to the other
shard, in parts that stand in that shard's log, while its own clients go on; what they change meanwhile it brings again,
until little is left. Then it takes no more commands for those slots, *seals* them by an entry of its own log, and sends
the last changes with the internal command (a *word*, see `talks`) that makes the other shard their owner. So nobody
ever has a key in two places or in none, and clients notice a pause of two commits: those of the seal and of the last
part.

| step | log | word |
|---|---|---|
| begin an attempt | destination | RECEIVE |
| the keys | destination | BULK |
| what has changed since | destination | BRING |
| their LRU or LFU history (`usage_transfer`) | destination | USAGE |
| from here on commands for the slots wait | source | SEAL |
| the last changes: the slots are the destination's | destination | OWN |
| the keys can be deleted | source | GIVE |
| the move is over | config group | `EndMove` |
| what is left is deleted, some keys at a time | both | CLEAR |

What goes wrong before OWN costs an attempt, and no key: whoever leads the source then finds the slots sealed, has the
destination decline, and takes them back (UNSEAL); if the destination answers that it owns them, the move is completed
instead. A cancelled move ends the same way. Which of the two it is, the destination's log decides alone.

Only the leader that has watched the keys since an attempt began can tell what is left to be brought. So it must propose
its commands for the source's log itself, in its own term, or the attempt is over: they are never forwarded to a later
leader.

What this leaves out: which moves are carried out when (`moving`), what the parts hold (`move_parts`), and how nodes
that hold both shards are spared the keys (`abridging`).

The file is long because each step of a move must know how to go on after a failure of any earlier one.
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
"""A round of fewer changes than this is not held back for the sake of clients."""
MOST_MISSES = 4
WHOLE_BULKS = 32
"""After `MOST_MISSES` bulks in a row that the destination's leader could not make itself, so many are sent whole."""
COPIES = "copies"
"""The phase in which all keys are brought for the first time."""
FOR_GOOD = 1 << 62
"""An attempt number that is higher than any real one."""
CLOSE_MS = 1000
"""Two shards' state times count as equal if they differ by no more than this."""
REFUSALS = (b"-" + errors.OUT_OF_MEMORY.encode(), b"-" + errors.NO_DISK.encode(), b"-ERR ")
"""Errors, except `STALE`, by which the destination refuses keys until an operator acts. Other errors come from a
node that does not lead, or not yet."""


class Progress:
    """How far a move is."""

    __slots__ = (
        "attempts", "began_ms", "changed", "haste", "is_stuck", "keys", "pause_us", "percent", "phase", "problem",
        "size_bytes", "started_ns", "waits",
    )  # fmt: skip

    def __init__(self, started_ns: int, began_ms: int) -> None:
        self.started_ns = started_ns
        self.began_ms = began_ms
        """When the move began, by the state's time of the source shard."""
        self.attempts = 0
        self.waits = 0
        """How often the destination had to delete what an earlier move or attempt had left. That is no attempt."""
        self.phase = "waits"
        self.haste = FULL_HASTE
        """How little its work waits for that of clients (`move_pace`)."""
        self.percent = 0
        """The percentage that was copied, not counting keys that have changed since."""
        self.keys = 0
        """How many keys were copied; a key that changed and was copied again counts twice."""
        self.size_bytes = 0
        self.pause_us = 0
        """How long commands for the slots have waited; the longest time, if there were several."""
        self.changed: Sized = ()
        """The keys that have changed since they were copied."""
        self.is_stuck = False
        """Whether the last attempt has failed for a reason that lasts."""
        self.problem = ""
        """The last lasting reason for a failed attempt, in a sentence."""


class Carrier:
    """Carries one move out, from the source's leader."""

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
        """Keys that were changed since they were brought: database and name, in order."""
        progress.changed = self._changed
        self._usage = UsageTransfer(self._keyspace, self._slots, self._uses_to_send)
        self._copy: Copy | None = None
        self._misses = 0
        """How many bulks in a row have come without their keys (`abridging`)."""
        self._whole_until = 0
        """Parts with a lower number are not abridged."""
        self._next_part = 0
        """The number of the next part."""
        self._is_spoiled = False
        """Whether a database was emptied meanwhile."""
        self._ahead_ms = -FOR_GOOD, FOR_GOOD
        """How much the time of the destination's state is ahead of this one's, at least and at most."""
        self._said_ms = 0
        """When the last command for the destination was made, by the source's state time."""
        self._last_key = b""
        """The last key of the part that was answered last. A key that fills a part is always its last."""
        self.term = self._side.shard.raft.term
        self._attempt = 0
        self._begin_attempt()

    def _begin_attempt(self) -> None:
        self._attempt = self.term << 32 | (self.progress.attempts + self.progress.waits)
        self.progress.attempts += 1
        self.progress.haste = FULL_HASTE

    def _count_as_wait(self) -> None:
        """This attempt brings no keys: it uses up its number, and people are not told of it."""
        self.progress.attempts -= 1
        self.progress.waits += 1

    # The observer of the keyspace (see `Keyspace.observe`).

    def on_write(self, database: Database, key: bytes, told: bool) -> None:
        """A key is about to change."""
        if key_slot(key) in self._slots:
            self._note(b"%d" % self._keyspace.number_of(database), key)

    def on_replace(self, number: int) -> None:
        """A database is about to lose all its keys."""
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
        """The slots that a shard has if it has never taken part in a move."""
        return pack_slots(self._node.config.table.began_with(group))

    def steps(self) -> Steps:
        """Carry the move out, or find out how far it is, and go on from there."""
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
        """The destination cannot have the keys: say so, and have it delete at once those that it was brought."""
        text = answer[1:].decode("latin-1").strip()
        self._begin_attempt()
        self._count_as_wait()
        self.progress.is_stuck, self.progress.phase = True, "is stuck"
        self.progress.problem = f"shard {self._move.to} refuses keys up to {self._last_key[:80]!r}: {text}"
        log.warning("move %d is tried again later: %s", self._number, self.progress.problem)
        if not is_sealed(self._side, self._number):  # else clients wait for that to be undone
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
        """The slots are sealed: find out whether the destination owns them."""
        self.progress.phase = "finds out"
        answer = yield self._decline(self._attempt)
        if answer == encode(OWNED, 2):
            yield from self._give()
            return
        expect(answer, DECLINED)
        answer = yield self._here(b"UNSEAL")
        expect(answer)

    def _catch_up(self) -> Steps:
        """The destination owns the slots, and this shard's log has lost that it had sealed them (`redraft recover`)."""
        yield from self._seal()
        yield from self._give()

    def _seal(self) -> Steps:
        """Take no more commands for the slots, and have the log say so. From then on the seal keeps them shut."""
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
        """Have the destination delete what it has of earlier attempts, and take parts of this one. Returns its
        answer."""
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
        """Have a destination without slots take the generations of the source, unless those are any new shard's."""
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
        yield None  # what was missed counts as changed

    def _follow(self) -> Steps:
        """Bring what has changed, until little is left."""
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
        """Seal the slots, and bring what is left."""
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
            last += part  # keys that had to go meanwhile, though no client could ask for them: little more than names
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
                log.debug("move %d is over, and the config table does not say so yet: %s", self._number, error)

        self.progress.phase = "is over"
        progress = self.progress
        figures = progress.keys, progress.size_bytes, progress.pause_us, progress.attempts
        self._changes.ask(EndMove(self._number, is_done, *figures, progress.began_ms, self._side.clocks.now_ms()), tell)

    # What is brought.

    def _bulk(self, recipe: Recipe, found: Bulk) -> Said:
        """A command that carries the keys of a recipe. The next ones are sent without waiting for its answer."""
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
        """Whether some node holds both shards, and it is of use to say where keys come from."""
        source, to = (self._node.config.table.shards[group].replicas for group in (self._move.source, self._move.to))
        return self._next_part >= self._whole_until and not {*source}.isdisjoint(to)

    def _bring(self, part: list[bytes]) -> Said:
        """As `_bulk`, for some keys with their records."""
        said_ms, last_key = self._side.clocks.now_ms(), part[-2]

        def hear(answer: bytes) -> None:
            self._last_key = last_key
            self._on_time_answer(said_ms, answer)

        return self._said_with(b"BRING", *_counts_of(part), *part)._replace(hears=hear)

    def _said_with(self, word: bytes, keys: int, size_bytes: int, *words: bytes) -> Said:
        """The command for the next part, which has so many keys."""
        self._check_goes_on()
        self.progress.keys += keys
        self.progress.size_bytes += size_bytes
        number, self._next_part = self._next_part, self._next_part + 1
        return self._to(word, b"%d" % self._attempt, b"%d" % number, b"%d" % self._later_ms(), *words)

    def _on_time_answer(self, said_ms: int, answer: bytes) -> None:
        """The destination has answered with its state's time, of some moment since it was asked. Raises FailedError."""
        if not answer.startswith(b":"):
            raise FailedError(answer)
        time_ms = int(answer[1:])
        least, most = time_ms - self._side.clocks.now_ms(), time_ms - said_ms
        low, high = max(least, self._ahead_ms[0]), min(most, self._ahead_ms[1])
        self._ahead_ms = (low, high) if low <= high else (least, most)  # one of the two times has leapt

    def _later_ms(self) -> int:
        """How much later deadlines are by the destination's time. A point in time stays the same, unless the two are
        known to differ: an answer that takes long says nothing."""
        low, high = self._ahead_ms
        later_ms = min(max(0, low), high)
        return later_ms if abs(later_ms) > CLOSE_MS else 0

    def _check_goes_on(self) -> None:
        """Raises FailedError where the attempt must begin anew, or is not wanted any more."""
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
        """Keys whose time is over at the seal, and that are still there: by the destination's clock it may not be."""
        now_ms = self._side.shard.applied.time_ms
        for number, database in self._keyspace.databases.items():
            for _, key in database.due.irange(None, (now_ms + 1, b"")):
                if key_slot(key) in self._slots:
                    yield b"%d" % number, key


def _counts_of(part: list[bytes]) -> tuple[int, int]:
    """How many keys a part begins, and how many bytes it has."""
    return sum(not number.endswith(MORE_OF_IT) for number in part[::3]), sum(map(len, part))


def is_sealed(side: Side, number: int) -> bool:
    """Whether the source's log has taken the slots of a move from it."""
    ownership = side.shard.keyspace.ownership
    return ownership is not None and number in ownership.leaving
