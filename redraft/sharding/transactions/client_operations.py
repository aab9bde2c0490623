"""The operations of clients: commands, transactions and pipelines of them.

A `Pipeline` consists of *units*. A unit is one command or one MULTI block, and is executed or refused as a whole.
`CommandPipeline` is the common case of plain commands, for which no units are built unless something goes wrong.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from math import ceil
from typing import NamedTuple

from redraft.commands import errors as command_errors
from redraft.commands.command import ALLOCATES_LITTLE, Command, Kind, Reply
from redraft.commands.lock_keys import Call, keys_of, observed_keys, pushed_keys
from redraft.commands.traits import PICKS, PUBLISHES
from redraft.error_codes import EARLIER_WRITE_FAILED, NO_LEADER, UNKNOWN_OUTCOME
from redraft.errors import CommandError
from redraft.keyspace.key_set import KeySet
from redraft.keyspace.waiters import DbKey, ListEnd
from redraft.node.base.slot_map import SlotMap
from redraft.node.sessions.pause import changes_data
from redraft.node.sessions.session import Session
from redraft.node.sessions.unknown_outcome import is_lost_leader_error
from redraft.node.sessions.write_refusal import is_cluster_down
from redraft.node.stats.recorder import StatsRecorder
from redraft.resp import elements
from redraft.resp.encoder import encode
from redraft.resp.reply import NIL_ARRAY
from redraft.shard.watch_record import WatchRecord
from redraft.sharding.transactions.continuations import Continuations
from redraft.sharding.transactions.execution import MAX_UNIT_BYTES, TOO_LARGE, Execution, UnitState
from redraft.sharding.transactions.footprint import is_linked_read, keys_to_lock, shards_of
from redraft.sharding.transactions.operation import MAX_BATCH_WEIGHT, Operation
from redraft.sharding.transactions.prediction.calls import Continuing, RunAborted
from redraft.sharding.transactions.prediction.coverage import Discovered
from redraft.sharding.transactions.sections import EXEC, MULTI
from redraft.sharding.transactions.splitting import ERRORS, ReplyMerger, SubRequest, all_shards_merger, split_by_keys
from redraft.sharding.transactions.waiting_time import NO_PLACE
from redraft.slots import key_slot

BYTES_PER_WEIGHT = 1024
SPECULATIVE_WEIGHT = 20

Respond = Callable[[Session, list[bytes]], None]
"""Gives a session the encoded replies of its operation."""


class UnitCommand(NamedTuple):
    """One command of a unit."""

    command: Command
    argv: list[bytes]
    database: int
    answer: Callable[[], Reply] | None = None
    """Executes a session command, after the commit."""


@dataclass(slots=True)
class Unit(UnitState):
    """A single command, or the commands of a MULTI."""

    steps: list[UnitCommand]
    size: int
    """The bytes of all arguments."""
    is_transaction: bool = False
    acknowledgements: bytes = b""
    """The replies to MULTI and the queued commands, if they were not sent yet."""
    shards: Sequence[int] = ()
    """The shards that the unit is known to use."""
    layout: Sequence[int | tuple[slice, ReplyMerger]] = ()
    """In a direct operation, where to find each step's reply among those of `Operation.commands`, from `offset`."""
    offset: int = 0
    reply: Reply = None
    is_watched: bool = False
    """Whether the unit is aborted if a key of its operation's watchers has changed."""

    def calls(self) -> list[Call]:
        """The calls that shards execute."""
        return [step[:3] for step in self.steps if step.answer is None]

    def keys(self, find: Callable[[list[Call]], KeySet] = keys_to_lock) -> KeySet:
        """The keys that it is known to use."""
        keys = find(self.calls())
        if self.discovered is not None:
            keys.update(self.discovered.keys)
        return keys

    @property
    def writes(self) -> bool:
        """Whether it may change data."""
        return any(changes_data(step.command) for step in self.steps)


def needs_speculation(command: Command, argv: list[bytes] | None = None) -> bool:
    """Whether a data command's call, or any call, cannot be logged unseen: it is a script or coordinated, always
    follows links, or may allocate far more than its size."""
    growth = command.growth
    if growth is not None and growth.paged is not None:
        return True
    if growth is not None and command.links is not None and command.links.follow and command.links.keys is None:
        return True
    if command.links is not None and command.may_cross_slots is not None:
        return argv is None or is_linked_read(command, argv)
    if growth is None or growth.basis in ALLOCATES_LITTLE:
        return command.has_inner_calls or command.is_coordinated
    return argv is None or growth.applies is None or growth.applies(argv)


def _watches_by_shard(slot_map: SlotMap, watchers: Sequence[Session]) -> dict[int, dict[Session, list[WatchRecord]]]:
    found: dict[int, dict[Session, list[WatchRecord]]] = {}
    for watcher in watchers:
        records = watcher.watch.portable_records()
        if not records:
            found.setdefault(watcher.shard_index, {})[watcher] = []
        for record in records:
            found.setdefault(slot_map.owners[key_slot(record.db_key[1])], {}).setdefault(watcher, []).append(record)
    return found


class Pipeline(Operation):
    """One or more consecutive units of a client."""

    can_speculate = True
    _continuations: Continuations | None = None
    _repeats = 0
    _has_keyless_effects = False
    _max_units: int | None = None
    """The most units in any of the pipeline's batches, if their probes have limited that."""
    _runs = 0
    """How often the current units have been executed."""

    def __init__(
        self,
        session: Session,
        respond: Respond,
        recorder: StatsRecorder,
        units: list[Unit],
        watchers: Sequence[Session] = (),
    ) -> None:
        super().__init__(session)
        self._recorder = recorder
        self.respond = respond
        self._units = units
        self._postponed: list[Unit] = []
        """The units that are left for a later attempt."""
        self._encoded: list[bytes] = []
        """The replies of the units that earlier attempts have completed."""
        self._planned_version = 0
        self.watchers = watchers

    def check_script_flags(self, declares_no_writes: Callable[[Command, list[bytes]], bool]) -> None:
        """Set `declares_no_writes`, given that test for one call."""
        for unit in self._units:
            for step in unit.steps:
                if changes_data(step.command) and not declares_no_writes(step.command, step.argv):
                    self.declares_no_writes = False
                    return
        self.declares_no_writes = True

    def plan(self, slot_map: SlotMap) -> None:
        self.shards = set()
        self.commands = []
        self.targets = []
        self.weight = 0
        # It stays speculative: a run may have produced its effects, and its session may have selected another database.
        self.is_speculative = self.is_speculative or bool(self.watchers)
        self.is_read_only = True
        self.keys = KeySet()
        has_moved = self._planned_version != slot_map.version
        self._planned_version = slot_map.version
        if self.watchers:
            self.watched = _watches_by_shard(slot_map, self.watchers)
        for unit in self._units:
            if has_moved and unit.discovered is not None:
                unit.discovered = Discovered(extensions=unit.discovered.extensions)
            if unit.size > MAX_UNIT_BYTES:
                unit.refusal = CommandError(TOO_LARGE)
            if unit.refusal is None:
                self._plan_unit(slot_map, unit)
                self.shards.update(unit.shards)
                self.keys.update(unit.keys())
                self.weight += len(unit.steps) + unit.size // BYTES_PER_WEIGHT
        if self.is_speculative:
            self.commands = []
            self.targets = []
            self.weight += SPECULATIVE_WEIGHT * len(self._units)
            if self._max_units is not None:
                self.weight = max(self.weight, ceil(MAX_BATCH_WEIGHT * len(self._units) / self._max_units))

    def calls(self) -> list[tuple[int, list[bytes]]]:
        return [(step.database, step.argv) for unit in self._units for step in unit.steps] or [*super().calls()]

    def _plan_unit(self, slot_map: SlotMap, unit: Unit) -> None:
        """Add a unit's commands for each shard, or make the pipeline speculative if they are not independent."""
        commands = self.commands
        targets = self.targets
        start = len(self.commands)
        used = {*self.watched}
        layout: list[int | tuple[slice, ReplyMerger]] = []
        for command, argv, _, answer in unit.steps:
            if answer is not None:
                self.is_speculative = True
                continue
            shards = shards_of(slot_map, command, argv) or (min(used, default=slot_map.all_shards()[0]),)
            used.update(shards)
            if command.kind is Kind.DATA_WRITE:
                self.is_read_only = False
            if self.is_speculative or needs_speculation(command, argv):
                self.is_speculative = True
            elif len(shards) == 1:
                layout.append(len(commands) - start)
                commands.append(argv)
                targets.append(shards[0])
            elif (split := _split(slot_map, command, argv)) is not None:
                parts, merger = split
                first = len(commands) - start
                layout.append((slice(first, first + len(parts)), merger))
                commands += [part.argv for part in parts]
                targets += [part.shard_index for part in parts]
            else:
                self.is_speculative = True
        if unit.discovered is not None:
            used |= unit.discovered.shards
        unit.shards = [*used]
        unit.layout = layout
        unit.offset = start
        if len(commands) - start > len(used):  # blocked commands must not be served between a shard's steps
            commands[start:] = [*[MULTI] * len(used), *commands[start:], *[EXEC] * len(used)]
            targets[start:] = [*used, *targets[start:], *used]
            unit.offset = start + len(used)

    def run(self, execution: Execution) -> None:
        self._continuations = None
        self._runs += 1
        for unit in self._units:
            if unit.refusal is None:
                unit.reply = execution.run_unit(unit, partial(self._run_unit, execution, unit))

    def likely_shards(self) -> set[int]:
        if not self.is_speculative:
            return self.shards
        return self.shards.union(*[unit.discovered.likely_shards for unit in self._units if unit.discovered])

    def yield_to_waiters(self, awaited: set[DbKey], popped_ends: set[ListEnd], fed: set[DbKey]) -> bool:
        has_fed = False
        for position, unit in enumerate(self._units):
            self.feeds_waiter = has_fed and unit.keys(pushed_keys).uses(fed)
            if self.feeds_waiter or (fed and unit.keys(partial(observed_keys, popped_ends)).uses(fed)):
                self._postpone_from(position)
                return True
            if unit.refusal is None and not awaited.isdisjoint(unit.keys().writes):
                fed |= awaited  # they may be linked
                has_fed = True
        return False

    @property
    def unit_count(self) -> int:
        return len(self._units)

    def limit_batch(self, max_units: int) -> bool:
        if not self.is_speculative or (self._max_units is not None and self._max_units <= max_units):
            return False
        self._max_units = max_units
        self._postpone_from(max_units)
        return True

    def _postpone_from(self, position: int) -> None:
        self._postponed[:0] = self._units[position:]
        self._units = self._units[:position]

    @property
    def is_postponed(self) -> bool:
        return bool(self._postponed)

    @property
    def may_complete_early(self) -> bool:
        return not (self._postponed or any(step.answer for unit in self._units for step in unit.steps))

    def _are_watches_intact(self, execution: Execution) -> bool:
        """Whether no watched key has changed. A watcher without records cannot be checked once slots have moved."""
        for shard, watchers in self.watched.items():
            for watcher, records in watchers.items():
                is_routed = bool(records) or watcher.map_version == self.map_version
                if not (is_routed and execution.is_watch_intact(watcher, shard)):
                    return False
        return True

    def _run_unit(self, execution: Execution, unit: Unit) -> Reply:
        if unit.is_watched and not self._are_watches_intact(execution):
            return NIL_ARRAY
        replies: list[Reply] = []
        earlier_effects = execution.keyless_effects
        for command, argv, database, answer in unit.steps:
            if command.is_coordinated or (command.links is not None and command.kind is Kind.DATA_READ):
                self._continuations = self._continuations or Continuations(execution, self.session, self._continuing())
                replies.append(self._continuations.run_step(execution, command, argv, database))
            elif answer is None:
                reply, took_ns = execution.run_step(self.session, command, argv, database)
                replies.append(reply)
                execution.defer(partial(self._recorder.record_speculated, self.session, command, argv, took_ns))
            else:
                execution.defer(partial(_store_answer, replies, len(replies), answer))
                execution.publishes |= PUBLISHES in command.traits
                replies.append(None)
        if execution.keyless_effects > earlier_effects and self._continuations and self._continuations.calls:
            self._has_keyless_effects = True
            raise RunAborted
        return replies if unit.is_transaction else replies[0]

    def _continuing(self) -> Continuing:
        """Whether a search may finish after the commit, and be repeated. A keyless write may create or drop an index,
        so a snapshot would not outlast the operation. Only a run shows whether a script makes such a write."""
        commands = {step.command for unit in self._units for step in unit.steps}
        writes = [command for command in commands if command.kind is Kind.DATA_WRITE and not command.has_inner_calls]
        if self._postponed or self._has_keyless_effects or not all(command.has_keys for command in writes):
            return Continuing.NEVER
        if any(command.kind is not Kind.DATA_READ or command.has_inner_calls for command in commands):
            return Continuing.ONCE
        return Continuing.AGAIN if self._repeats else Continuing.REPEATABLY

    def _complete_after(self, continuations: Continuations) -> None:
        for unit in self._units:
            is_list = unit.is_transaction and isinstance(unit.reply, list)
            if unit.refusal is None:
                unit.reply = (
                    [*map(continuations.resolved, unit.reply)] if is_list else continuations.resolved(unit.reply)
                )
        self.complete([])

    def _repeat(self) -> None:
        again = Pipeline(self.session, self.respond, self._recorder, self._units, self.watchers)
        again._continue_from(self._encoded, self._repeats + 1)
        self.submit(again)

    def _continue_from(self, encoded: list[bytes], repeats: int) -> None:
        """Take over from a pipeline whose reads must be repeated, with the replies that it has so far."""
        self.declares_no_writes = True
        self._encoded = encoded
        self._repeats = repeats

    def refuse(self, errors: Mapping[int, str], only: Callable[[Command], bool] | None = None) -> None:
        for unit in self._units:
            text = next((errors[shard] for shard in unit.shards if shard in errors), None)
            if text is not None and (only is None or any(only(step.command) for step in unit.steps)):
                unit.refusal = unit.refusal or CommandError(text)
        self._keep_order()

    def refuse_keys(self, shard: int, names: set[DbKey], text: str) -> None:
        for unit in self._units:
            if shard in unit.shards and (self.watchers or unit.keys().uses(names)):
                unit.refusal = unit.refusal or CommandError(text)
        self._keep_order()

    def _keep_order(self) -> None:
        """Refuse the writes behind one that has failed for lack of a shard."""
        cause = None
        for unit in [unit for unit in self._units + self._postponed if unit.writes]:
            unit.refusal = unit.refusal or cause
            if is_cluster_down(unit.refusal):
                cause = CommandError(EARLIER_WRITE_FAILED)

    def complete(self, replies: list[bytes]) -> None:
        continuations = self._continuations
        if continuations is not None:
            self._continuations = None
            if continuations.calls and any(unit.refusal is None for unit in self._units):
                continuations.start(self._repeats, partial(self._complete_after, continuations), self._repeat)
                return
        encoded = self._encoded
        recorder = self._recorder
        for unit in self._units:
            reply = self._reply(unit, replies)
            encoded.append(unit.acknowledgements + reply)
            if unit.refusal is not None:
                self._report_refused(unit)
            if unit.is_transaction:
                queued = [None if step.answer else step.command for step in unit.steps]
                recorder.record_exec(queued, reply, with_multi=bool(unit.acknowledgements))
            elif unit.refusal is None:
                recorder.record_replies(unit.steps[0].command, (reply,))
            else:
                recorder.record_rejected(unit.steps[0].command, unit.refusal.text)
        if self._postponed:
            if self._units and self._max_units is not None:
                self.waiting_time.move_to(NO_PLACE)  # a divided pipeline takes turns with the other clients
            has_shared_probes = self._runs < len(self._units)
            self._units = self._postponed
            self._postponed = []
            self.map_version = 0
            self._runs = 0
            if self._max_units is not None:
                self._max_units *= 2 if has_shared_probes else 1
                self._postpone_from(self._max_units)
            return
        if self.session.unapplied_commits == 1 and (len(encoded) > 1 or self.session.backlog):
            self.session.pipelined_keys = self.keys.writes
        self.respond(self.session, encoded)

    def _report_refused(self, unit: Unit) -> None:
        writes = unit.writes and not self.declares_no_writes
        if writes and is_cluster_down(unit.refusal) and self.on_write_failed is not None:
            self.on_write_failed(self.session)

    def _reply(self, unit: Unit, replies: list[bytes]) -> bytes:
        if unit.refusal is not None:
            is_abort = unit.is_transaction and not is_lost_leader_error(unit.refusal)
            return encode(command_errors.exec_aborted_by(unit.refusal) if is_abort else unit.refusal, 2)
        if self.is_speculative:
            return encode(unit.reply, self.session.protocol)
        found = []
        for place in unit.layout:
            if isinstance(place, int):
                found.append(replies[unit.offset + place])
            else:
                parts, merger = place
                found.append(_merge(replies[unit.offset + parts.start : unit.offset + parts.stop], merger))
        return elements.array(found) if unit.is_transaction else found[0]

    def fail(self, text: str) -> None:
        for unit in self._units:
            unit.refusal = unit.refusal or CommandError(text)
        for unit in self._postponed:
            unit.refusal = unit.refusal or CommandError(NO_LEADER if text == UNKNOWN_OUTCOME else text)
        self._units = self._units + self._postponed
        self._postponed = []
        self.complete([])


class CommandPipeline(Pipeline):
    """A pipeline of direct commands outside MULTI. It builds units only if it has to be planned or refused."""

    def __init__(
        self,
        session: Session,
        respond: Respond,
        recorder: StatsRecorder,
        called: list[Command],
        argvs: list[list[bytes]],
    ) -> None:
        """`called` has the command of each call."""
        super().__init__(session, respond, recorder, [])
        self.called = called
        self.commands = argvs

    @property
    def has_units(self) -> bool:
        """Whether it has been planned or refused, after which `commands` may differ from the client's calls."""
        return bool(self._units or self._postponed)

    def route(self, targets: list[int], map_version: int, size: int, *, is_read_only: bool) -> None:
        """Take each call's only shard from the router, which saves the first `plan`. `size` is the calls' bytes."""
        self.targets = targets
        self.shards = {*targets}
        self.map_version = map_version
        self.is_read_only = is_read_only
        self.weight = len(targets) + size // BYTES_PER_WEIGHT
        self.keys = keys_of(zip(self.called, self.commands, repeat(self.session.database)))

    def _build_units(self) -> None:
        if self.has_units:
            return
        self._units = [
            Unit(
                [UnitCommand(command, argv, self.session.database)],
                sum(map(len, argv)),
                shards=self.targets[at : at + 1],
            )
            for at, (command, argv) in enumerate(zip(self.called, self.commands, strict=True))
        ]

    def plan(self, slot_map: SlotMap) -> None:
        self._build_units()
        super().plan(slot_map)

    def refuse(self, errors: Mapping[int, str], only: Callable[[Command], bool] | None = None) -> None:
        self._build_units()
        super().refuse(errors, only)

    def refuse_keys(self, shard: int, names: set[DbKey], text: str) -> None:
        self._build_units()
        super().refuse_keys(shard, names, text)

    def yield_to_waiters(self, awaited: set[DbKey], popped_ends: set[ListEnd], fed: set[DbKey]) -> bool:
        if not self.keys.uses(awaited):
            return False
        had_units = self.has_units
        self._build_units()
        return super().yield_to_waiters(awaited, popped_ends, fed) or not had_units

    def complete(self, replies: list[bytes]) -> None:
        if self.has_units:
            super().complete(replies)
            return
        if self.called.count(self.called[0]) == len(replies):
            self._recorder.record_replies(self.called[0], replies)
        else:
            self._recorder.record_forwarded(self.called, b"".join(replies))
        self.respond(self.session, replies)

    def fail(self, text: str) -> None:
        self._build_units()
        super().fail(text)


def _split(slot_map: SlotMap, command: Command, argv: list[bytes]) -> tuple[list[SubRequest], ReplyMerger] | None:
    """Divide a command into independent parts, if that is possible."""
    if command.has_keys:
        try:
            return split_by_keys(command, argv, lambda key: slot_map.owners[key_slot(key)])
        except CommandError:
            return None
    merger = None if PICKS in command.traits else all_shards_merger(command)
    return None if merger is None else ([SubRequest(shard, argv) for shard in slot_map.all_shards()], merger)


def _merge(replies: list[bytes], merger: ReplyMerger) -> bytes:
    return next((reply for reply in replies if reply.startswith(ERRORS)), None) or merger(replies)


def _store_answer(replies: list[Reply], position: int, answer: Callable[[], Reply]) -> None:
    replies[position] = answer()
