"""One speculative run of a batch's operations on the locked shards. It implements `calls.ShardCalls`."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import NoReturn

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.errors import DB_INDEX_OUT_OF_RANGE, READ_ONLY, is_read_only
from redraft.commands.links import Links, needs_links
from redraft.commands.lock_keys import keys_of
from redraft.commands.replication import is_fenced
from redraft.commands.tally import Tally
from redraft.error_codes import REPLICA_CORRUPT, REPLY_TOO_LARGE, VALUE_LOST
from redraft.errors import CommandError
from redraft.keyspace.key_set import KeySet
from redraft.node.replica.min_replicas import TOO_FEW_REPLICAS, needs_replicas
from redraft.node.resources import NodeResources
from redraft.node.sessions.session import Session
from redraft.node.shard_context import ShardContext
from redraft.node.transport.transaction_messages import Call, Section
from redraft.shard.invocation import INTERNAL_ERROR, depends_on_machine
from redraft.shard.script_context import LoggedCall
from redraft.shard.trial import END_OF_UNIT, WAS_CHANGED, Trial
from redraft.sharding.transactions.collaborators import ClientDialect
from redraft.sharding.transactions.databases import highest_database, known_databases
from redraft.sharding.transactions.footprint import is_linked_read, keys_by_shard, keys_to_lock, shards_of
from redraft.sharding.transactions.multikey.dispatch import execute_spanning
from redraft.sharding.transactions.multikey.linked import follow_links
from redraft.sharding.transactions.prediction.calls import Continuing, RunAborted, ShardCalls
from redraft.sharding.transactions.prediction.coverage import Coverage, Discovered
from redraft.sharding.transactions.prediction.remote_shard import RemoteShard
from redraft.sharding.transactions.prediction.repeated_searches import PROBES_PER_SEARCH
from redraft.sharding.transactions.prediction.script_memo import ScriptMemo
from redraft.sharding.transactions.reply_limits import ReplyLimit
from redraft.sharding.transactions.sections import EXEC, MULTI
from redraft.slots import key_slot

log = logging.getLogger("redraft.node")

MAX_UNIT_BYTES = 128 << 20
TOO_LARGE = "ERR a cross-shard transaction may write at most 128 MiB: write less at a time, or use one hash tag"
GUARANTEED_PROBES = 32
MAX_PROBING_NS = 3_000_000_000
"""A unit is refused once it has exceeded both this and `GUARANTEED_PROBES` in one attempt, since its keys are locked
meanwhile."""
GUARANTEED_SEARCHES = 64
"""The probes of this many searches are guaranteed in addition."""
SLOW_PROBES = 8
SLOW_PROBING_NS = 1_000_000_000
"""Beyond both this and `SLOW_PROBES`, a unit may copy large keys (`key_copies`), and its time starts again."""
TOO_MANY_PROBES = "ERR the script needs too many round trips to other nodes: do less per call, or use one hash tag"
_IS_FENCED = attrgetter("is_fenced")

ScriptRunner = Callable[[ShardCalls, Command, list[bytes], int], Reply]


@dataclass(slots=True, kw_only=True)
class UnitState:
    """What earlier runs found out about a unit: a command or transaction that is refused or executed as a whole."""

    refusal: CommandError | None = None
    discovered: Discovered | None = None
    probes: int = 0
    probing_since_ns: int = 0
    probing_seed: int | None = None
    """Identifies the attempt to which `probes` and `probing_since_ns` belong."""
    searches: int = 0
    """The most searches that a run has reached without a prediction."""
    copies_large_keys: bool = False
    script_memo: ScriptMemo | None = None


class _Refused(RunAborted):
    """The current unit must leave nothing written. The argument is the error text."""


class Execution:
    """Collects the effects of one run. `close` rolls the local replicas back."""

    continuing = Continuing.NEVER
    keyless_effects = 0
    """How many of the `key_effects` name no key."""
    units = 0
    """The number of units that this run has begun."""
    confirmed_units = 0
    """The number of leading units that have ended without a prediction or a read of an unlocked key."""

    def __init__(
        self,
        node: NodeResources[ShardContext],
        run_script: ScriptRunner,
        coverage: Coverage,
        open_shard: Callable[[int], Trial | RemoteShard],
        time_ms: int,
        seed: int,
        reply_limit: ReplyLimit,
        dialect: ClientDialect,
    ) -> None:
        self.dialect = dialect
        self.reply_limit = reply_limit
        self._monotonic_ns = node.clock.monotonic_ns
        self.copies_large_keys = False
        """Whether the unit that needs the next probe may have large keys copied."""
        self._remote_ns = 0
        self._passes_reply = False
        """Whether the next call's reply goes to the client unread, so that it may be omitted for its size."""
        self.node = node
        self.table = node.table
        self.session: Session | None = None
        self._slot_map = node.slot_map
        self._run_script = run_script
        self._coverage = coverage
        self._grants = coverage.grants
        self._is_in_script = False
        self._is_fenced = False
        self._open_shard = open_shard
        self.time_ms = time_ms
        self.seed = seed
        self._first_seed = seed
        self.unit: UnitState
        self._seeds_taken = 0
        self.is_predicting = False
        self.is_certain = True
        self.has_flushed_scripts = False
        self.publishes = False
        self.stored_scripts: set[tuple[int, str]] = set()
        self.used: dict[int, Trial | RemoteShard] = {}
        self.effects: dict[int, list[Section]] = {}
        self.deferred: list[Callable[[], object]] = []
        self.tally = Tally([])
        """The lookups of the calls that are not logged."""
        self._spanning: Command | None = None
        """The command that is being executed by several calls. Other public commands only stand in for its steps."""
        self._unit_effects: dict[int, list[Call]] = {}
        """The current unit's effects in each shard to which it sent a write."""
        self._unit_bytes = 0
        self._unit_searches = 0
        """The current unit's searches before its first prediction."""
        self._has_searched = False
        self._key_effects: list[LoggedCall] = []
        self._written: set[int] = set()

    def close(self) -> None:
        """End the run."""
        for shard in self.used.values():
            shard.close()
        if self._has_searched and not self.is_certain:
            for index, shard in self.used.items():
                if isinstance(shard, Trial):
                    self.node.shards[index].shard.speculator.on_search_rolled_back()

    def run_unit(self, state: UnitState, body: Callable[[], Reply]) -> Reply:
        """Run a unit and return its reply. Raises RunAborted, after setting `state.refusal` if the unit is refused."""
        was_certain = self.is_certain
        reply = None
        self.unit = state
        self.units += 1
        self.seed += 1
        self._seeds_taken = 0
        self._unit_effects = {}
        self._unit_bytes = 0
        self._unit_searches = 0
        try:
            reply = body()
        except RunAborted as abort:
            if self.is_certain:
                if isinstance(abort, _Refused):
                    state.refusal = CommandError(abort.args[0])
                raise
            self.is_predicting = True
        except Exception as error:
            if depends_on_machine(error):
                raise
            if self.is_certain:
                log.exception("a cross-shard operation failed")
                state.refusal = CommandError(INTERNAL_ERROR)
                raise RunAborted from error
            self.is_predicting = True
        if was_certain and not self.is_certain:
            self._count_probe(state)
        self.confirmed_units += self.is_certain
        self._end_unit()
        return reply

    def run_step(self, session: Session, command: Command, argv: list[bytes], database: int) -> tuple[Reply, int]:
        """Execute a client's command. Returns its reply, within the limit, and its duration on all nodes in ns."""
        self.session = session
        self._remote_ns = 0
        started_ns = self._monotonic_ns()
        reads_replies = command.has_inner_calls or (command.links is not None and is_linked_read(command, argv))
        self._passes_reply = not reads_replies and len(shards_of(self._slot_map, command, argv)) == 1
        try:
            reply = self.execute(command, argv, database)
        finally:
            self._passes_reply = False
        return self.reply_limit.fit(session.id, command, reply), self._monotonic_ns() - started_ns + self._remote_ns

    def _count_probe(self, state: UnitState) -> None:
        """Charge the next probe to the unit that needs it first. Raises RunAborted if that refuses the unit."""
        now_ns = self._monotonic_ns()
        if state.probing_seed != self._first_seed:
            state.probes = 0
            state.probing_since_ns = now_ns
            state.probing_seed = self._first_seed
        state.probes += 1
        is_slow = state.probes > SLOW_PROBES and now_ns - state.probing_since_ns > SLOW_PROBING_NS
        if is_slow and not state.copies_large_keys:
            state.copies_large_keys = True
            state.probes = SLOW_PROBES
            state.probing_since_ns = now_ns
        self.copies_large_keys = state.copies_large_keys
        state.searches = max(state.searches, self._unit_searches)
        guaranteed = GUARANTEED_PROBES + PROBES_PER_SEARCH * min(state.searches, GUARANTEED_SEARCHES)
        if state.probes > guaranteed and now_ns - state.probing_since_ns > MAX_PROBING_NS:
            state.refusal = CommandError(TOO_MANY_PROBES)
            raise RunAborted

    def _end_unit(self) -> None:
        for shard, calls in self._unit_effects.items():
            self.used[shard].call(0, END_OF_UNIT)
            self._written.add(shard)
            for database, argv in [(calls[0][0], MULTI), *calls, (calls[-1][0], EXEC)] if len(calls) > 1 else calls:
                sections = self.effects.setdefault(shard, [])
                if not sections or sections[-1].database != database:
                    sections.append(Section(database, 0, []))
                sections[-1].commands.append(argv)

    def is_watch_intact(self, watcher: Session, shard: int) -> bool:
        """Whether a session's watched keys in a shard are unchanged, also by the earlier units of this run."""
        self._use(shard)
        state = self._grants[shard].watches[watcher.id]
        if watcher.watch.is_dirty or state.until_ms <= self.time_ms:
            return False
        return shard not in self._written or not any(
            self._call(shard, database, [WAS_CHANGED, key])[0] for database, key in state.keys
        )

    def _require(self, shard: int, keys: KeySet) -> None:
        """Check the locks for a script's call. Those of other calls are known in advance. Raises MissingLock."""
        discovered = self.unit.discovered or Discovered()
        self.unit.discovered = discovered
        if not self._coverage.require(discovered, shard, keys, is_certain=self.is_certain):
            self.is_certain = False

    def _require_all(self, shards: Sequence[int], keys: KeySet) -> None:
        if self.is_certain:
            self.unit.discovered = self.unit.discovered or Discovered()
            self.unit.discovered.shards.update(shards)
        for part in keys_by_shard(self._slot_map, keys, shards).items():
            self._require(*part)

    def _use(self, shard: int) -> Trial | RemoteShard:
        if shard not in self.used:
            self.used[shard] = self._open_shard(shard)
        return self.used[shard]

    def _call(self, shard: int, database: int, argv: list[bytes]) -> tuple[Reply, bool]:
        target = self.used.get(shard) or self._use(shard)
        result = target.call(database, argv)
        if isinstance(target, Trial):
            pass
        elif target.predictions:
            self.is_predicting = True
            self.is_certain = False
            if not target.may_predict:
                raise RunAborted
        else:
            self.is_predicting |= not self.is_certain  # no log index tells what a probe of unlocked keys has seen
            took_ns, is_omitted = target.last_call()
            self._remote_ns += took_ns
            if is_omitted and not self._passes_reply:
                raise _Refused(REPLY_TOO_LARGE)
        reply = result[0]
        if isinstance(reply, CommandError) and (REPLICA_CORRUPT.matches(reply) or VALUE_LOST.matches(reply)):
            raise _Refused(reply.text)
        return result

    # `ShardCalls`.

    def next_seed(self) -> int:
        self._seeds_taken += 1
        return self.seed + (self._seeds_taken << 64)

    def cancel_unit(self, text: str) -> NoReturn:
        self.is_predicting = False
        self.is_certain = True
        raise _Refused(text)

    def remote_shard(self, shard: int) -> RemoteShard | None:
        target = self._use(shard) if shard in self._grants else None
        return target if isinstance(target, RemoteShard) else None

    def shard_of(self, key: bytes) -> int:
        return self._slot_map.owners[key_slot(key)]

    def all_shards(self) -> Sequence[int]:
        return self._slot_map.all_shards()

    def call(self, shard: int, database: int, argv: list[bytes], *, is_counted: bool = True) -> Reply:
        command = self.table.lookup_logged(argv)
        if self._is_fenced and self._refuses_script(command):
            return CommandError(READ_ONLY)
        if self._is_in_script and self._spanning is None and not command.internal:
            self._require(shard, keys_of([(command, argv, database)]))
        elif shard not in self._grants or self._is_in_script:
            self._require(shard, KeySet())
        reply, is_logged = self._call(shard, database, argv)
        if isinstance(reply, CommandError):
            self._refuse_missing_database(reply, command, argv, database)
        if is_counted and not is_logged and (self._spanning in (None, command) or command.internal):
            self.tally.add_lookups(*self.used[shard].last_lookups())
        if command.kind is Kind.DATA_WRITE:
            if shard in self._grants and self._grants[shard].is_fenced and is_fenced(command):
                raise _Refused(READ_ONLY)
            effects = self._unit_effects.setdefault(shard, [])
            if isinstance(reply, CommandError) and reply.text.startswith("OOM"):
                raise _Refused(reply.text)
            if is_logged:
                changes_data = command.has_keys or (self._spanning is not None and self._spanning.is_coordinated)
                if (
                    shard in self._grants
                    and self._grants[shard].lacks_replicas
                    and (changes_data if command.internal else needs_replicas(command))
                ):
                    raise _Refused(TOO_FEW_REPLICAS)
                effects.append((database, argv))
                if changes_data or not command.internal:
                    self._key_effects.append((command, argv, database))
                    self.keyless_effects += not command.has_keys
                self._unit_bytes += sum(map(len, argv))
                if self._unit_bytes > MAX_UNIT_BYTES:
                    raise _Refused(TOO_LARGE)
        return reply

    def execute(self, command: Command, argv: list[bytes], database: int) -> Reply:
        try:
            if command.has_inner_calls:
                return self._execute_script(command, argv, database)
            if self._is_fenced and self._refuses_script(command):
                return CommandError(READ_ONLY)
            if command.links is not None and command.links.follow is not None and command.kind is Kind.DATA_WRITE:
                return self._execute_linked(command, command.links, argv, database)
            shards = shards_of(self._slot_map, command, argv)
            is_linked = command.links is not None and is_linked_read(command, argv)
            if len(shards) > 1 or command.is_coordinated or is_linked:
                if self._is_in_script:
                    self._require_all(shards, keys_to_lock([(command, argv, database)]))
                return self._execute_spanning(command, argv, database)
            return self.call(shards[0] if shards else min(self._grants), database, argv)
        except CommandError as error:
            return error.as_reply()

    def _execute_linked(self, command: Command, links: Links, argv: list[bytes], database: int) -> Reply:
        """Execute a write that may have to follow links. If it can, it uses `follow` from the start. Its calls then
        depend less on the replies, which saves probes."""
        if links.is_last_resort and not needs_links(reply := self.execute_unnamed(command, argv, database)):
            return reply
        return follow_links(self, command, argv, database)

    def execute_unnamed(self, command: Command, argv: list[bytes], database: int) -> Reply:
        shards = shards_of(self._slot_map, command, argv)
        self._require_all(shards, keys_of([(command, argv, database)]))
        try:
            if len(shards) > 1:
                return self._execute_spanning(command, argv, database)
            return self.call(shards[0], database, argv, is_counted=False)
        except CommandError as error:
            return error.as_reply()

    def _refuse_missing_database(self, error: CommandError, command: Command, argv: list[bytes], database: int) -> None:
        """Refuse the unit if a call has failed because its shard lacks a database that exists elsewhere."""
        if error.text != DB_INDEX_OUT_OF_RANGE:
            return
        grants = self._grants.values()
        needed = highest_database(command, argv, database)
        certain = min([grant.databases for grant in grants], default=0)  # a shard that has not said may lack any
        if certain <= needed < known_databases(self.node, grants):
            raise _Refused(error.text)
        self._coverage.depends_on_grants = True  # a script may use shards that are not locked yet

    def _refuses_script(self, command: Command) -> bool:
        """Whether a fence answers a call with an error that its script may catch, since nothing of it is written."""
        return self._is_in_script and self._spanning is None and not command.internal and is_fenced(command)

    def _execute_script(self, command: Command, argv: list[bytes], database: int) -> Reply:
        was_in_script = self._is_in_script
        self._is_in_script = True
        self._is_fenced = True in map(_IS_FENCED, self._grants.values())
        try:
            reply = self._run_script(self, command, argv, database)
        except CommandError as error:
            reply = error.as_reply()
        finally:
            self._is_in_script = was_in_script
        if self._is_fenced and is_read_only(reply):  # a retry would publish the unit's messages again
            raise _Refused(READ_ONLY)
        return reply

    def _execute_spanning(self, command: Command, argv: list[bytes], database: int) -> Reply:
        """Execute a command whose keys are in several shards. If that raises CommandError, only some parts may have
        run. The command then counts as it would in one shard: all its keys are looked up, and none emits `keymiss`."""
        if command.is_coordinated:
            self._has_searched = True
            self._unit_searches += self.is_certain
            self.is_predicting |= not self.is_certain
        outer = self.tally
        parts = self.tally.fresh()
        self.tally = parts
        self._spanning = command
        try:
            reply = execute_spanning(self, command, argv, database)
        except CommandError:
            self._count_lookups(outer, command, argv, database)
            raise
        finally:
            self.tally = outer
            self._spanning = None
        if isinstance(reply, CommandError):  # an evaluation returns the error inside a successful call's reply
            self._refuse_missing_database(reply, command, argv, database)
        if command.links is not None:  # its internal calls count nothing
            self._count_lookups(outer, command, argv, database)
        outer.add_lookups(*parts.lookups())
        return reply

    def _count_lookups(self, tally: Tally, command: Command, argv: list[bytes], database: int) -> None:
        found = [self._call(self.shard_of(key), database, [b"EXISTS", key])[0] for key in command.looked_up(argv)]
        tally.add_lookups(found.count(1), found.count(0))

    def refuse_unit(self, text: str) -> NoReturn:
        raise _Refused(text)

    def refusal(self) -> str:
        return next((grant.refusal for grant in self._grants.values() if grant.refusal), "")

    def key_effects(self) -> list[LoggedCall]:
        return self._key_effects

    def defer(self, action: Callable[[], object]) -> None:
        self.deferred.append(action)
