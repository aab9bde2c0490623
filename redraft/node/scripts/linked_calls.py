"""Executes a write that may have to follow links (`commands.links`) like a script, at its shard's leader."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.statistics import CommandStatistics
from redraft.commands.traits import SPECULATIVE
from redraft.errors import CommandError
from redraft.node.scripts.policy import CallPolicy
from redraft.shard.script_context import LeftShard, ScriptContext
from redraft.shard.speculation import Speculator


def speculative_form(command: Command) -> Command:
    """The command that stands for a write in a batch, like a script that only calls it. Its own statistics are not
    reported, since the write is counted as that call."""
    if command.speculative_form is None:
        command.speculative_form = replace(
            command, handler=partial(_call, command), traits=command.traits | {SPECULATIVE}, growth=None, run=None,
            statistics=CommandStatistics(),
        )  # fmt: skip
    return command.speculative_form


def _call(command: Command, speculation: ScriptContext, argv: list[bytes]) -> Reply:
    return speculation.write(command, argv)


class ShardLinkedCalls:
    """Implements `LinkedCalls` within one shard. A call that needs another shard, or a locked key, raises LeftShard."""

    is_predicting = False

    def __init__(self, speculator: Speculator, policy: CallPolicy) -> None:
        self._speculator = speculator
        self._policy = policy

    def all_or_nothing(self) -> AbstractContextManager[None]:
        return self._speculator.all_or_nothing()

    def call(self, argv: list[bytes]) -> Reply:
        speculator = self._speculator
        policy = self._policy
        command = speculator.table.lookup_logged(argv)
        if policy.check_keys is not None:
            try:
                policy.check_keys(command, argv)
            except CommandError:
                raise LeftShard from None
            if policy.handover.locks.is_active:
                policy.handover.check_locks(command, argv, lambda: speculator.database)
        if command.kind is Kind.DATA_READ:
            return speculator.read(command, argv)
        return speculator.write_step(command, argv)
