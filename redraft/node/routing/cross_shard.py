"""Turns the commands of a client that span shards into operations for the coordinator (`node.transactions`).

A pipeline over several shards becomes one operation too. That keeps its order without a commit for each command.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from functools import partial
from itertools import accumulate, chain
from typing import NamedTuple

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import BEGINS_QUEUE, EXECUTES_QUEUE, READS_LIBRARY, SELECTS
from redraft.errors import CommandError
from redraft.node.admission.checks import Admission
from redraft.node.clients.scheduler import TIME_SLICE_NS
from redraft.node.clients.session import Session
from redraft.node.dispatch.transaction_plan import database_after
from redraft.node.routing.scatter_gather import join_replies
from redraft.node.routing.spanning_watches import watchers_of
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices
from redraft.node.transactions.client_operations import (
    CommandPipeline,
    Pipeline,
    Respond,
    Step,
    Unit,
    needs_speculation,
)
from redraft.node.transactions.footprint import is_script, shards_of
from redraft.node.transactions.merged_reads import MAX_OPERATION_KEYS, MergeableReads, is_mergeable
from redraft.node.transactions.operation import Operation
from redraft.node.transactions.service import TransactionService

MAX_PIPELINE_NS = 5 * TIME_SLICE_NS
"""The expected duration of one operation. A commit on many shards costs more than one time slice by itself."""
MAX_PIPELINE_BYTES = 1 << 20
"""The commands of one operation exceed this size only if they are a single unit."""


class Prefix(NamedTuple):
    """The leading commands of a pipeline that could form one operation."""

    length: int
    units: list[Unit]
    spans_shards: bool


def _mean_ns(command: Command) -> int:
    return command.nanoseconds // (command.calls or 1)


class CrossShardRequests:
    """Submits operations, and blocks each session until its operation ends. The session must have no pending write."""

    def __init__(self, node: NodeServices[ShardContext], admission: Admission, service: TransactionService) -> None:
        self._node = node
        self._registry = node.registry
        self._slot_map = node.slot_map
        self._admission = admission
        self._service = service
        self._direct = {each for each in node.table if not (each.is_unbatched or needs_speculation(each))}
        self._direct_reads = {each for each in self._direct if each.kind is Kind.DATA_READ}
        self._mergeable = {*filter(is_mergeable, self._direct)}

    def serves(self, session: Session) -> bool:
        """Whether a session sees one server. Cluster-aware clients get Redis Cluster's rules instead."""
        return self._service.is_enabled and (
            session.is_internal or not self._node.shards[0].redirect.applies_to(session)
        )

    def keeps_order(self, session: Session) -> bool:
        """Whether a session's pipelined commands take effect in order across shards."""
        return self._node.settings.pipeline_order == "strict" and self.serves(session)

    def reads_stale(self, session: Session) -> bool:
        """Whether a session's reads may use local replicas without coordination."""
        return session.reads_stale or self._node.settings.read_consistency == "stale"

    def expects_other_shards(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Whether a client's script, or EXEC with scripts, should go to the coordinator whatever keys it declares: it
        has left its shard before, or it depends on watches, which would not survive a handover."""
        if EXECUTES_QUEUE not in command.traits:
            is_expected = bool(self._node.spanning_scripts.expected_shards(command, argv))
        else:
            is_expected = any(
                watchers_of(session) or self._node.spanning_scripts.expected_shards(*call)
                for call in session.multi or ()
                if is_script(call[0])
            )
        return is_expected and not session.is_internal and self.serves(session)

    def _predict_shards(self, units: list[Unit]) -> list[Unit]:
        for unit in units:
            for command, argv, _, _ in unit.steps:
                if command.is_unbatched and (shards := self._service.scripts.expected_shards(command, argv)):
                    unit.expected_shards = [*unit.expected_shards, *shards]
        return units

    # Pipelines.

    def submit_calls(
        self, session: Session, called: list[Command], argvs: list[list[bytes]], shards: list[int], size: int
    ) -> int:
        """Submit a few time slices of admitted single-key calls, given their commands and shards. Returns how many it
        took; 0 if they need `scan`. `size` is at least their bytes, or 0 if unknown."""
        distinct = {*called}
        if not distinct <= self._direct or (self.reads_stale(session) and distinct & self._direct_reads):
            return 0
        count, size = len(argvs), size or sum(map(len, chain.from_iterable(argvs)))
        if size > MAX_PIPELINE_BYTES:
            return 0
        if count * max(map(_mean_ns, distinct)) > MAX_PIPELINE_NS:
            count = min(count, bisect_left([*accumulate(map(_mean_ns, called))], MAX_PIPELINE_NS) + 1)
            called, argvs, shards = called[:count], argvs[:count], shards[:count]
        operation = CommandPipeline(session, self._respond, self._node.recorder, called, argvs)
        operation.route(shards, self._slot_map.version, size, is_read_only=distinct <= self._direct_reads)
        session.last_command = called[-1]
        self._submit(operation)
        return count

    def submit_mergeable(self, session: Session, command: Command, argvs: list[list[bytes]]) -> bool:
        """Submit an admitted run if it can be merged with other clients' reads. Returns whether it did."""
        if (
            command not in self._mergeable
            or sum(map(len, argvs)) > MAX_OPERATION_KEYS
            or self._slot_map.is_any_frozen()
        ):
            return False
        if session.segments or session.is_internal or self.reads_stale(session) or not self.serves(session):
            return False
        session.last_command = command
        self._submit(MergeableReads(session, self._respond, self._node.recorder, [command] * len(argvs), argvs))
        return True

    def scan(self, session: Session, commands: list[list[bytes]]) -> Prefix:
        """Admit a few time slices of leading commands with keys, and of complete transactions of such commands."""
        admit, slot_map, database = self._admission.admit_run, self._slot_map, session.database
        units: list[Unit] = []
        steps: list[Step] | None = None
        shards: set[int] = set()
        length = size = units_size = cost_ns = 0
        spans_shards = False
        for position, argv in enumerate(commands, 1):
            command = admit(session, [argv])
            size += sum(map(len, argv))
            if command is None or size > MAX_PIPELINE_BYTES:
                break
            if command.kind is Kind.SESSION:
                if steps is None and BEGINS_QUEUE in command.traits and not watchers_of(session):
                    steps = []
                    continue
                if not steps or EXECUTES_QUEUE not in command.traits:
                    break
                units.append(Unit(steps, size - units_size, True, b"+OK\r\n" + b"+QUEUED\r\n" * len(steps)))
                steps = None
            else:
                if not command.has_keys or command.blocks(argv):
                    break
                shards.update(shards_of(slot_map, command, argv) or (self._node.default_index,))
                if command.is_unbatched:
                    shards.update(self._node.spanning_scripts.expected_shards(command, argv))
                cost_ns += _mean_ns(command)
                if steps is not None:
                    steps.append(Step(command, argv, database))
                    continue
                if command.kind is Kind.DATA_READ and self.reads_stale(session):
                    break
                units.append(Unit([Step(command, argv, database)], size - units_size))
            length, units_size, spans_shards = position, size, len(shards) > 1
            if cost_ns >= MAX_PIPELINE_NS:
                break
        return Prefix(length, units, spans_shards)

    def submit_prefix(self, session: Session, prefix: Prefix) -> None:
        """Submit the commands that `scan` found."""
        session.last_command = prefix.units[-1].steps[-1].command
        self._submit_units(session, self._respond, prefix.units)

    # Commands that the resolver has admitted.

    def submit_command(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Submit one data command."""
        step = self._step(session, command, argv, session.database)
        if command.blocks(argv):
            self._service.waits.start(session, command, step.argv)
        else:
            self._submit_units(session, self._respond, [Unit([step], sum(map(len, argv)))])

    def submit_queue(self, session: Session) -> None:
        """Execute EXEC. Its session commands run on this node after the commit."""
        queued, has_failed = session.multi, session.multi_failed
        assert queued is not None
        session.end_multi()
        if has_failed:
            self._registry.unwatching.emit(session)
            self._node.recorder.record_exec((), b"-%b\r\n" % errors.EXEC_ABORT.encode(), with_multi=False)
            session.reply(CommandError(errors.EXEC_ABORT))
            return
        database, steps = session.database, []
        for command, argv in queued:
            if SELECTS in command.traits:
                database = database_after(argv, self._node.shards[0].databases(), database)
            steps.append(self._step(session, command, argv, database))
        unit = Unit(steps, sum([sum(map(len, argv)) for _, argv in queued]), is_transaction=True)
        self._submit_units(session, self._respond_to_exec, [unit], watchers_of(session))

    def _submit_units(
        self, session: Session, respond: Respond, units: list[Unit], watchers: Sequence[Session] = ()
    ) -> None:
        operation = Pipeline(session, respond, self._node.recorder, self._predict_shards(units), watchers)
        operation.check_script_flags(self._node.shards[self._node.default_index].scripts.sources.declares_no_writes)
        self._submit(operation)

    def _step(self, session: Session, command: Command, argv: list[bytes], database: int) -> Step:
        shard_ctx = self._node.shards[session.shard_index]
        shard_ctx.dispatcher.feed_monitors(session, command, argv, database)
        if command.kind is Kind.SESSION and READS_LIBRARY not in command.traits:
            return Step(command, argv, database, partial(shard_ctx.exec.step_reply, session, command, argv))
        return Step(command, [bytes(argv[0]), *argv[1:]], database)  # a renamed command's name is a subclass

    def _submit(self, operation: Operation) -> None:
        self._registry.hold(operation.session)
        self._service.submit(operation)

    def _respond(self, session: Session, replies: list[bytes]) -> None:
        if session.closed:
            return
        if session.fast_path and not self._registry.should_disconnect(session):
            self._registry.answer(session, b"".join(replies))
        else:
            self._registry.finish(session, join_replies(self._registry, session, replies))

    def _respond_to_exec(self, session: Session, replies: list[bytes]) -> None:
        self._registry.unwatching.emit(session)
        self._respond(session, replies)
        session.release_messages()
