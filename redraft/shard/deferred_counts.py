"""Keeps a node from counting a cross-shard command twice: as the client sent it, and as its local parts."""

from __future__ import annotations

from redraft.commands.command import Command
from redraft.shard.batch import Batch, Transaction
from redraft.shard.error_counts import ErrorCounts
from redraft.shard.executor import Executor
from redraft.shard.mixed import Mixed


class DeferredCounts:
    """A context that leaves a batch's calls and errors for the coordinator to count. Timings are still recorded."""

    def __init__(self, executor: Executor, batch: Batch) -> None:
        self._executor = executor
        self._commands: set[Command] = set()
        for run in batch.items:
            if isinstance(run.command, Command):
                self._commands.add(run.command)
            elif isinstance(run.command, Mixed):
                self._commands.update(run.command.commands)
            elif isinstance(run.command, Transaction):
                self._commands.update([step.command for step in run.command.steps if step.command is not None])

    def __enter__(self) -> None:
        self._before = [(command, command.calls, command.failed_calls) for command in self._commands]
        self._errors, self._executor.errors = self._executor.errors, ErrorCounts()

    def __exit__(self, *_: object) -> None:
        self._executor.errors = self._errors
        for command, calls, failed_calls in self._before:
            command.forwarded_calls -= command.calls - calls  # the reported count is the sum of the two
            command.failed_calls = failed_calls
