"""Routes each command to the dispatcher of the shard that owns its keys.

Dispatchers know only their own shard. Consecutive commands for one shard are dispatched together, and the session keeps
replies in order across shards (`session`). Keyless commands that do not span all shards go to the default shard.

* A command, transaction or pipeline that spans shards goes to the coordinator (`cross_shard`). A transaction's shards
  are determined at EXEC, so earlier commands are dispatched first.
* A command waits for the session's pending writes in other shards, unless `pipeline-order` is relaxed. Even then, a
  script and the commands around it keep their order, since it may use any shard.
* With `redirect moved`, clients route by slot, and keys in several slots fail with CROSSSLOT. Below feature level 20,
  so does anything that `scatter_gather` cannot split.
* A proxy session's commands go to its own shard, since the client's node has already routed them. If slots move while
  they wait, a request with writes returns to that node. Others, and all below feature level 26, follow their keys, with
  exceptions that are refused: an all-shard command, WATCH and a watched EXEC, which only the client's node can
  restart, and a blocking write, whose outcome that node reads from this shard's log (`blocking`).

Leadership and read permits are handled by `resolver`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain
from operator import attrgetter

from redraft.commands import errors, parse
from redraft.commands.cluster_scan import parse_cluster_scan
from redraft.commands.command import Command, Kind
from redraft.commands.traits import (
    AWAITS_LEADER,
    BY_NODE,
    EXECUTES_QUEUE,
    IN_ANY_SHARD,
    MAY_WAIT,
    NOT_TWICE,
    PICKS,
    SCANS,
    SCANS_CLUSTER,
    UNWATCHES,
    WATCHES,
)
from redraft.error_codes import IS_MOVING
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT
from redraft.node.base.read_permit import ReadPermit
from redraft.node.base.slot_map import FROZEN
from redraft.node.dispatch.resolver import Destination, Resolved
from redraft.node.resources import NodeResources
from redraft.node.sessions.session import HOLDS_PENDING, Session
from redraft.node.shard_context import ShardContext
from redraft.resp.encoder import encode
from redraft.sharding.routing import spanning_watches
from redraft.sharding.routing.cross_shard import MAX_PIPELINE_BYTES, CrossShardRequests
from redraft.sharding.routing.held_sessions import HeldSessions
from redraft.sharding.routing.local_shards import LocalShards
from redraft.sharding.routing.locator import ShardLocator
from redraft.sharding.routing.pipeline_batcher import PipelineBatcher
from redraft.sharding.routing.scan import ClusterScan, Scan
from redraft.sharding.routing.scatter_gather import Repeat, ScatterGather
from redraft.sharding.transactions.splitting import (
    ReplyMerger,
    SubRequest,
    all_shards_merger,
    is_splittable,
    logical_or,
    spans_all_shards,
    split_by_keys,
)
from redraft.slots import key_slot

NOT_LOCAL = "ERR Script attempted to access a non local key in a cluster node"
NOT_ATOMIC = "ERR '{name}' affects all shards and cannot be executed atomically across them"
NULLS = (encode(None, 2), encode(None, 3))
MAX_AT_ONCE = 1000
"""Maximum number of pipelined commands partitioned by shard at a time."""
MANY_COMMANDS = 100
FEW_COMMANDS = 16
"""A piece of input with fewer commands may be in one shard by chance, although the pipeline spans shards."""
MULTI_SHARD = -1
"""Sentinel shard index for a command that spans several shards."""
OUTDATED = -3
"""Sentinel shard index for a forwarded command that was routed by an outdated slot map and cannot follow its keys."""
STATE_DEPENDENT = frozenset({EXECUTES_QUEUE, UNWATCHES, WATCHES})
"""Traits of commands whose shard depends on the session's earlier commands."""
_HOLDS_LEASE = attrgetter("holds_lease")


class ShardRouter:
    """Routes commands to shards by their keys."""

    def __init__(
        self,
        node: NodeResources[ShardContext],
        pipeline_batcher: PipelineBatcher,
        scatter_gather: ScatterGather,
        cross_shard: CrossShardRequests,
    ) -> None:
        self._cross_shard = cross_shard
        self._node = node
        self._admission = node.policy.admission
        self._registry = node.registry
        self._pipeline_batcher = pipeline_batcher
        self._script_cache = node.scripting.cache
        self._slot_map = node.slot_map
        self._scatter_gather = scatter_gather
        self._slices = node.clients.slices
        self.is_partitioned = False
        """Whether the node has had several shards. Until then, any keys may be used together."""
        self.held = HeldSessions(node)
        self._local_shards = LocalShards(node)
        self._locator = ShardLocator(node, cross_shard)

    def route(
        self, session: Session, commands: list[list[bytes]], packed: bytes | None, permit: ReadPermit | None
    ) -> None:
        """Route a session's commands in order. `permit` is for the first shard; the others issue their own."""
        if session.backlog or session.blocked is not None:
            session.defer(commands)
            return
        if session.is_internal:
            if session.map_version == self._slot_map.version:
                self._dispatch(session.shard_index, session, commands, packed, permit)
                return
            if self._registry.cut_short(session):
                return
            if session.forwarding.wait_token and self._node.shards[session.shard_index].proxies.refuse(session):
                return
        if len(commands) == 1 and not session.unread:  # `only_shard`, inlined for the most common request
            argv = commands[0]
            at = self._locator.key_positions.get(argv[0])
            if at and at < len(argv) and (owner := self._slot_map.shard_indexes[key_slot(argv[at])]) != FROZEN:
                self._dispatch(owner, session, commands, packed, permit)
                return
        if self._node.settings.pipeline_order == "strict":
            session.has_scripts = True  # the setting may change before these commands end
        elif not self._note_scripts(session, commands):
            session.defer(commands)
            return
        shard_index = self._locator.only_shard(session, commands)
        if session.unread and (shard_index is None or len(commands) < FEW_COMMANDS):
            extended = self._read_ahead(session, commands)
            if len(extended) > len(commands):
                commands = extended
                packed = None
                shard_index = self._locator.only_shard(session, extended)
        if shard_index is None:
            self._route_spanning(session, commands, packed, permit)
        else:
            self._dispatch_located(shard_index, session, commands, packed, permit)

    def _note_scripts(self, session: Session, commands: list[list[bytes]]) -> bool:
        """Update `Session.has_scripts`. Returns False if the commands must wait for pending writes, which may be in
        several shards."""
        if not self._cross_shard.serves(session) or (session.has_scripts and (session.segments or session.multi)):
            session.has_scripts = True
            return True
        has_scripts = self._locator.has_scripts(session, commands)
        if has_scripts and session.segments:
            return False
        session.has_scripts = has_scripts
        return True

    def _dispatch_located(
        self, shard: int, session: Session, commands: list[list[bytes]], packed: bytes | None, permit: ReadPermit | None
    ) -> None:
        """Finding the shard of many calls may use up the time slice. They get another, or each slice would find it for
        all of them again and dispatch only one."""
        ends_ns = self._slices.ends_ns
        if len(commands) > MANY_COMMANDS:
            self._slices.begin()
        self._dispatch(shard, session, commands, packed, permit)
        self._slices.ends_ns = min(ends_ns, self._slices.ends_ns)

    def _read_ahead(self, session: Session, commands: list[list[bytes]]) -> list[list[bytes]]:
        """Extend commands with the session's unparsed input, up to the limits of one operation. Otherwise each piece of
        an ordered pipeline would need a commit of its own."""
        if not (commands and session.fast_path and self._cross_shard.keeps_order(session)) or session.segments:
            return commands
        size = sum(map(len, chain.from_iterable(commands)))
        session.defer(commands)  # `route` appends to a backlog that is not empty
        while session.unread and size < MAX_PIPELINE_BYTES and len(session.backlog) < MAX_AT_ONCE:
            size += self._slices.parse_piece(session)
        return [*session.take_backlog()]

    def _route_spanning(
        self, session: Session, commands: list[list[bytes]], packed: bytes | None, permit: ReadPermit | None
    ) -> None:
        """Route a chunk that no single shard is known to take."""
        if session.pipelined_keys and commands and self._cross_shard.follows_own_commit(session, commands[0]):
            session.defer(commands)
            self._registry.await_commits(session)
            return
        leading = commands[:MAX_AT_ONCE]
        size = len(packed or b"")
        run = self._admission.admit_run(session, leading)
        if run is not None and self._cross_shard.submit_mergeable(session, run, commands):
            return
        if len(commands) < 2:
            self._route_each(session, commands, [], packed, permit)
            return
        known = self._locator.leading_shards(leading)
        if (count := self._submit_pipeline(session, run, leading, known, size)) is None:
            self._route_each(session, commands, known, packed, permit)
        else:
            session.defer(commands[count:])

    def _submit_pipeline(
        self, session: Session, run: Command | None, commands: list[list[bytes]], known: list[int], size: int
    ) -> int | None:
        """Pass the leading calls to the coordinator or, if their order is relaxed, to the pipeline batcher. Returns
        their number, which is 0 while the session has pending writes, or None if they must be routed one by one.
        `known` has the shards of the leading single-key calls; `size` is at least all calls' bytes, or 0."""
        is_stale = run is not None and run.kind is Kind.DATA_READ and session.accepts_stale(self._node.settings)
        is_ordered = not is_stale and self._cross_shard.keeps_order(session)
        shard_indexes = {*known}
        if run is not None and len(shard_indexes) == 1:
            return None
        if run is not None and (run.is_unbatched or not known):
            run = None
        if not (is_ordered or self._should_batch(session, run, shard_indexes)):
            return None
        if run is not None:
            # An ordered pipeline is cut by `submit_pipeline`, after several time slices.
            called = [run] * (len(known) if is_ordered else min(len(known), self._slices.max_calls(run)))
        elif mixed := self._admission.admit_prefix(session, commands, transactions=is_ordered, unbatched=True):
            called = mixed.commands
        else:
            return None
        if is_ordered:
            return self._cross_shard.submit_pipeline(session, called, commands[: len(called)], known, size)
        if count := 0 if session.segments else min(len(called), len(known)):
            self._pipeline_batcher.enqueue(session, run, commands[:count], known[:count], size)
        return count

    def _should_batch(self, session: Session, run: Command | None, shard_indexes: set[int]) -> bool:
        """Whether calls for these shards gain from the pipeline batcher: they form a run, or must be forwarded."""
        if len(shard_indexes) < 2 or session.is_internal:
            return False
        is_here = all(map(_HOLDS_LEASE, map(self._node.shards.__getitem__, shard_indexes)))
        return run is not None if is_here else not self._is_cluster_aware(session)

    def _route_each(
        self,
        session: Session,
        commands: list[list[bytes]],
        known: list[int],
        packed: bytes | None,
        permit: ReadPermit | None,
    ) -> None:
        """Dispatch consecutive commands for one shard together. `known` has the shards of the leading ones."""
        begin = shard_index = 0
        shard_indexes = self._slot_map.shard_indexes
        key_positions = self._locator.key_positions
        for position, argv in enumerate(commands):
            at = key_positions.get(argv[0])
            if position < len(known):
                found = known[position]
            elif at is not None and at < len(argv):
                found = shard_indexes[key_slot(argv[at])]
            else:
                command = session.maybe_command(self._node.table, argv)
                if command is not None and not STATE_DEPENDENT.isdisjoint(command.traits) and position > begin:
                    self._dispatch_located(shard_index, session, commands[begin:position], None, permit)
                    begin = position
                    if session.is_blocked():
                        break
                if command is not None and command.is_scripting:
                    self._script_cache.record_source(session, command, argv)
                found = 0 if command is None else self._shard_index(session, command, argv)
            if position == begin:
                shard_index = found
            elif found != shard_index:
                self._dispatch_located(shard_index, session, commands[begin:position], None, permit)
                begin = position
                shard_index = found
                if session.is_blocked():
                    break
                if not session.is_internal and self._slices.is_exhausted():  # a dispatcher always takes one command
                    self._slices.preempt(session, commands[position:])
                    return
            if found == FROZEN and not self._node.first_shard.resolver.write_order.refuses(session, argv):
                session.defer(commands[position:])
                self.held.hold(session, argv)
                return
            if found == OUTDATED:
                if self._refuse_outdated(session, argv):
                    return
                begin = position + 1
            elif found in (MULTI_SHARD, FROZEN):  # a refused write does not wait for its slot
                if not self._scatter(session, argv):
                    session.defer(commands[position:])
                    return
                begin = position + 1
                if session.is_blocked():
                    break
        if session.is_blocked():
            session.defer(commands[begin:])
        elif begin < len(commands):
            self._dispatch_located(shard_index, session, commands[begin:], None if begin else packed, permit)

    def _refuse_outdated(self, proxy: Session, argv: list[bytes]) -> bool:
        """Refuse a proxy session's whole request so that its sender retries, and return True. If part of it has already
        executed, fail only this command."""
        shard_ctx = self._node.shards[proxy.shard_index]
        if not proxy.out and not proxy.segments:
            return shard_ctx.proxies.refuse(proxy)
        proxy.reply(shard_ctx.dispatcher.refuse(proxy, argv, CommandError(IS_MOVING)))
        return False

    def reroute(self, shard_ctx: ShardContext, session: Session, commands: list[list[bytes]]) -> None:
        """Route commands again by their keys, since a shard has turned out not to own them. If the slot map still says
        that it does, they wait for the map to change."""
        shard_indexes = {*map(self._slot_map.shard_indexes.__getitem__, shard_ctx.check.slots(session, commands))}
        was_routed_by_keys = not (session.is_internal and session.map_version)
        if session.is_internal:
            session.map_version = 0
        session.defer(commands)
        if was_routed_by_keys and shard_indexes == {shard_ctx.shard_index}:
            self.held.hold(session, commands[0])
        else:
            self._slices.preempt(session)

    def reroute_waiting(self) -> None:
        """Reroute the sessions waiting for a slot or for its former shard, after a slot map change."""
        self._local_shards.on_slots_moved()
        self.held.release_all()
        for shard_index, shard_ctx in enumerate(self._node.shards):
            if not shard_ctx.is_quiesced:  # avoid waking every shard; a rerouted command wakes its own
                shard_ctx.activate()
            shard_ctx.reads.reroute()
            shard_ctx.forwarder.reroute()
            shard_ctx.blocking.retry_reads(partial(self._is_elsewhere, shard_index))

    def _is_elsewhere(self, shard_index: int, keys: Sequence[bytes]) -> bool:
        """Whether any of the keys does not belong to the given shard."""
        shard_indexes = self._slot_map.shard_indexes
        return any(shard_indexes[key_slot(key)] != shard_index for key in keys)

    def _dispatch(
        self,
        shard_index: int,
        session: Session,
        commands: list[list[bytes]],
        packed: bytes | None,
        permit: ReadPermit | None,
    ) -> None:
        """Pass commands to a shard's dispatcher."""
        shard_ctx = self._node.shards[shard_index]
        if session.segments and self._would_overtake(shard_ctx, session, commands):
            session.defer(commands)
            return
        if shard_index:
            permit = shard_ctx.leadership.sole_voter_permit or shard_ctx.leadership.permit()
        shard_ctx.dispatcher.route(session, commands, packed, permit)

    def _would_overtake(self, shard_ctx: ShardContext, session: Session, commands: list[list[bytes]]) -> bool:
        """Whether commands could take effect before the session's pending writes in another shard."""
        if session.segments[0].batch is HOLDS_PENDING:
            return True
        if session.segments[0].batch in shard_ctx.shard.unapplied() or not self._cross_shard.keeps_order(session):
            return False
        called = (session.maybe_command(self._node.table, argv) for argv in commands)
        return any(
            called_command is not None and (called_command.needs_leader or EXECUTES_QUEUE in called_command.traits)
            for called_command in called
        )

    def _shard_index(self, session: Session, command: Command, argv: list[bytes]) -> int:
        """Return a command's shard index, or `MULTI_SHARD`, `FROZEN` or `OUTDATED`."""
        if session.is_internal and not command.has_keys and EXECUTES_QUEUE not in command.traits:
            handler = self._node.shards[session.shard_index].request_handler
            is_outdated = spans_all_shards(command) and MAY_WAIT not in command.traits and handler.is_outdated(session)
            return OUTDATED if is_outdated else session.shard_index
        if EXECUTES_QUEUE in command.traits:
            shard_indexes = set().union(
                *(self.shard_indexes(called_command, words, session) for called_command, words in session.multi or ())
            )
            if any(
                self._is_multi_shard(called_command) for called_command, _ in session.multi or ()
            ):  # queued while there was one shard
                shard_indexes |= {0, MULTI_SHARD}
        elif command.has_keys:
            shard_indexes = self.shard_indexes(command, argv, session)
        elif UNWATCHES in command.traits:
            return self._watching_shard(session)
        elif AWAITS_LEADER in command.traits:
            return self._node.default_index if session.multi is not None or self.held.all_have_leaders() else FROZEN
        else:
            return MULTI_SHARD if self._is_multi_shard(command) else self._node.default_index
        if command.is_unbatched and self._cross_shard.expects_other_shards(session, command, argv):
            shard_indexes |= {0, MULTI_SHARD}
        if EXECUTES_QUEUE in command.traits or WATCHES in command.traits:
            return self._shard_with_watches(session, shard_indexes, is_watch=WATCHES in command.traits)
        return self._shard_of(shard_indexes)

    def _shard_of(self, shard_indexes: set[int]) -> int:
        if FROZEN in shard_indexes:
            return FROZEN
        if len(shard_indexes) == 1:
            return shard_indexes.pop()
        return MULTI_SHARD if shard_indexes else self._node.default_index

    def _shard_with_watches(self, session: Session, shard_indexes: set[int], *, is_watch: bool) -> int:
        """Continue `_shard_index` for WATCH and EXEC, given the shards of their own keys."""
        slot_map = self._slot_map
        if session.is_internal and (is_watch or session.watch.is_active()):
            return self._bound_shard(session, shard_indexes, is_watch=is_watch)
        may_span = self._cross_shard.serves(session)
        if not spanning_watches.follow_slots(self._registry, slot_map, session, may_span=may_span):
            return FROZEN
        if session.watch.sub_sessions:
            return FROZEN if FROZEN in shard_indexes else MULTI_SHARD
        if session.watch.is_active():
            if session.map_version != slot_map.version:
                session.watch.is_dirty = True  # its watched keys may have moved to another shard
                return self._watching_shard(session)
            if not self._is_cluster_aware(session) or all(map(self._is_led_here, shard_indexes)):
                shard_indexes.add(session.shard_index)  # else the client is sent to the other shard's leader
                if not is_watch:
                    shard_indexes |= spanning_watches.watched_shards(slot_map, session)
        elif is_watch and len(shard_indexes) == 1 and FROZEN not in shard_indexes:
            (session.shard_index,) = shard_indexes
            session.map_version = slot_map.version
        return self._shard_of(shard_indexes)

    def _bound_shard(self, session: Session, shard_indexes: set[int], *, is_watch: bool) -> int:
        """An internal session watches only in its own shard. If keys have left it, the client's request is repeated."""
        if not is_watch:
            shard_indexes |= spanning_watches.watched_shards(self._slot_map, session)
        if shard_indexes - {session.shard_index}:
            if not (session.out or session.segments):
                return OUTDATED
            session.watch.is_dirty = True
        return session.shard_index

    def _watching_shard(self, session: Session) -> int:
        """Return the shard that keeps a session's watches. Those in a retired shard are ended, and count as broken."""
        if session.shard_index in self._node.retired and not session.is_internal:
            is_broken = bool(spanning_watches.watchers_of(session))
            self._registry.unwatching.emit(session)
            session.shard_index = self._node.default_index
            session.watch.is_dirty = is_broken
        return session.shard_index

    def _is_multi_shard(self, command: Command) -> bool:
        """Whether a command spans all shards and there is more than one. A merge or recovery may leave only one."""
        if command.is_coordinated:
            return True
        return spans_all_shards(command) and (self._node.is_sharded() or self._slot_map.is_any_frozen())

    def _is_cluster_aware(self, session: Session) -> bool:
        """Whether a session is a cluster-aware client. Proxy sessions are not: the sender has checked their
        commands."""
        return session.gets_redirects(self._node.settings) and not session.is_internal

    def _is_led_here(self, shard_index: int) -> bool:
        return shard_index >= 0 and self._node.shards[shard_index].shard.raft.leader is not None

    def shard_indexes(self, command: Command, argv: list[bytes], session: Session | None = None) -> set[int]:
        """Return the shard indexes of a command's keys. Includes `FROZEN` for a frozen slot, and `MULTI_SHARD` if the
        keys are unpredictable or the session may not span slots."""
        try:
            positions = command.key_positions(argv) if command.accepts(len(argv)) else ()
            if positions and command.may_cross_slots is not None and command.may_cross_slots(argv):
                return {0, MULTI_SHARD} if self.is_partitioned else {0}
        except CommandError:
            return set()  # the dispatcher reports the error
        if (
            len(positions) > 1
            and session is not None
            and self.is_partitioned
            and self._is_cluster_aware(session)
            and len({key_slot(argv[position]) for position in positions}) > 1
        ):
            return {0, MULTI_SHARD}
        shard_indexes = self._slot_map.shard_indexes
        return {shard_indexes[key_slot(argv[position])] for position in positions}

    def check_keys(self, shard_index: int, command: Command, argv: list[bytes]) -> None:
        """Reject a script's call that accesses another shard or all shards, since a script executes and is logged in
        one shard. The shard's log overrides the slot map: the script may precede the seal of a frozen slot, and the
        leader's metadata may not yet show newly received slots."""
        at = self._locator.key_positions.get(argv[0])
        if at and at < len(argv) and self._slot_map.shard_indexes[key_slot(argv[at])] == shard_index:
            return
        if self._is_multi_shard(command) and PICKS not in command.traits:
            owned = self._slot_map.slots_by_log(self._node.shards[shard_index].shard)
            is_plain_read = command.kind is Kind.DATA_READ and not (SCANS in command.traits or command.is_coordinated)
            if not is_plain_read or len(owned) < SLOT_COUNT:
                raise CommandError(NOT_ATOMIC.format(name=command.name))
        shard_indexes = self.shard_indexes(command, argv)
        if shard_indexes <= {shard_index}:
            return
        slots = self._slot_map.slots_by_log(self._node.shards[shard_index].shard)
        if MULTI_SHARD in shard_indexes or not all(
            key_slot(argv[position]) in slots for position in command.key_positions(argv)
        ):
            raise CommandError(NOT_LOCAL)

    def _scatter(self, session: Session, argv: list[bytes]) -> bool:
        """Scatter a multi-shard command, or reject it. Returns False if it must wait."""
        shard_ctx = self._node.first_shard
        found = shard_ctx.resolver.resolve(session, argv, may_serve=True, in_shard=False)  # each gets its own permit
        if found.where is Destination.HERE:
            assert found.command is not None
            asks_logs = MAY_WAIT in found.command.traits and self._slot_map.all_shards()[-1] < len(self._node.shards)
            covers_all_keys = not (found.command.has_keys or asks_logs)
            if session.multi is None and covers_all_keys and self._slot_map.is_any_frozen():
                self.held.hold(session, argv)  # keys in frozen slots would be missed
                return False
            if self._is_coordinated(session, found.command):
                return self._coordinate(session, found, argv)
            if BY_NODE in found.command.traits and self._cross_shard.serves(session):  # its own requests are routed
                return shard_ctx.dispatcher.dispatch_resolved(session, found, argv, None)
            try:
                divided = None if session.multi is not None else self._split(session, found.command, argv)
            except CommandError as error:
                return shard_ctx.dispatcher.dispatch_resolved(
                    session, Resolved(Destination.REFUSED, found.command, error.as_reply()), argv, None
                )
            if divided is not None:
                if session.segments:
                    return False  # the sub-requests must see the session's pending writes
                if self._local_shards.has_stale_topology(session, found.command):
                    self._registry.disconnect(session)
                    return True
                writes = found.command.kind is Kind.DATA_WRITE
                is_once = NOT_TWICE in found.command.traits
                shard_indexes = partial(self._local_shards.shard_indexes, found.command) if writes else None
                since_ms = self._node.steady_ms if MAY_WAIT in found.command.traits else None
                again = None if found.command.has_keys else Repeat(argv, shard_indexes, is_once, since_ms)
                self._node.stats.recorder.feed_monitors(session, found.command, argv)
                if isinstance(divided, Scan):
                    self._scatter_gather.begin_scan(session, found.command, divided, Repeat(argv, None))
                else:
                    self._scatter_gather.begin(session, found.command, *divided, again=again)
                return True
            text = errors.CROSS_SLOT if found.command.has_keys or EXECUTES_QUEUE in found.command.traits else NOT_ATOMIC
            found = Resolved(Destination.REFUSED, found.command, CommandError(text.format(name=found.command.name)))
        return shard_ctx.dispatcher.dispatch_resolved(session, found, argv, None)

    def _is_coordinated(self, session: Session, command: Command) -> bool:
        """Whether a multi-shard command is, or belongs to, a cross-shard transaction."""
        queued = session.multi or () if EXECUTES_QUEUE in command.traits else ()
        if command.is_coordinated or any(called_command.is_coordinated for called_command, _ in queued):
            return True
        if command.links is not None and command.kind is Kind.DATA_READ and session.multi is None:
            return True  # even a cluster-aware client cannot know where the links lead
        if not self._cross_shard.serves(session):
            return False
        if session.multi is not None or not STATE_DEPENDENT.isdisjoint(command.traits):
            return True
        if command.kind is Kind.DATA_READ and session.accepts_stale(self._node.settings) and is_splittable(command):
            return False
        return command.kind is not Kind.SESSION and SCANS not in command.traits

    def _coordinate(self, session: Session, found: Resolved, argv: list[bytes]) -> bool:
        """Queue or submit a command for which `_is_coordinated` holds. Returns False if it must wait."""
        command = found.command
        assert command is not None
        if (session.multi is not None) != (EXECUTES_QUEUE in command.traits):  # it is queued, or is an error
            return self._node.first_shard.dispatcher.dispatch_resolved(session, found, argv, None)
        if session.segments:
            return False
        if session.multi is not None:
            self._cross_shard.submit_queue(session)
            self._node.stats.recorder.feed_monitors(session, command, argv)
        elif WATCHES in command.traits:
            self._node.stats.recorder.feed_monitors(session, command, argv)
            spanning_watches.watch(self._scatter_gather, self._slot_map, session, command, argv)
        else:
            self._cross_shard.submit_command(session, command, argv)
        return True

    def _split(
        self, session: Session, command: Command, argv: list[bytes]
    ) -> tuple[list[SubRequest], ReplyMerger] | Scan | None:
        """Return a command's sub-requests and merger or its `Scan`; None if it is indivisible. Raises CommandError."""
        if command.has_keys:
            if self._is_cluster_aware(session):
                return None
            shard_indexes = self._slot_map.shard_indexes
            return split_by_keys(command, argv, lambda key: shard_indexes[key_slot(key)])
        if SCANS_CLUSTER in command.traits:
            return ClusterScan(self._slot_map, parse_cluster_scan(argv))
        if SCANS in command.traits:
            covered = set(self._local_shards.shard_indexes(command, session))
            return Scan(self._slot_map, covered, argv, parse.cursor(argv[1], self._node.has_redis_8_formats))
        merge_replies = self._pick if PICKS in command.traits else all_shards_merger(command)
        if IN_ANY_SHARD in command.traits and self._cross_shard.serves(session):
            merge_replies = logical_or  # EVALSHA finds a script in any shard
        if merge_replies is None:
            return None
        return [
            SubRequest(shard_index, argv) for shard_index in self._local_shards.shard_indexes(command, session)
        ], merge_replies

    def _pick(self, replies: list[bytes]) -> bytes:
        """Pick a random reply, preferring non-null ones, for a command that any shard may answer."""
        there = [reply for reply in replies if reply not in NULLS]
        return self._node.random.choice(there) if there else replies[0]
