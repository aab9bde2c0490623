"""Keeps a command from being counted twice: as the client sent it, and where it or its parts were executed."""

from __future__ import annotations

from redraft.commands.command import Command
from redraft.shard.batch import Batch, Transaction
from redraft.shard.duplicate_counts import DuplicateCounts
from redraft.shard.error_counts import ErrorCounts
from redraft.shard.executor import Executor
from redraft.shard.mixed import Mixed


class DeferredCounts:
    """A context that leaves a batch's calls and errors for the coordinator to count. Timings are still recorded.

    If the coordinator is a sibling process, they are counted and also recorded in `Batch.duplicate_counts`.
    """

    def __init__(self, executor: Executor, batch: Batch) -> None:
        self._executor = executor
        self._duplicates = batch.duplicate_counts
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
        errors, self._executor.errors = self._executor.errors, self._errors
        if self._duplicates is not None:
            self._record_duplicates(self._duplicates, errors)
            return
        for command, calls, failed_calls in self._before:
            command.forwarded_calls -= command.calls - calls  # the reported count is the sum of the two
            command.failed_calls = failed_calls

    def _record_duplicates(self, duplicates: DuplicateCounts, errors: ErrorCounts) -> None:
        for command, calls, failed_calls in self._before:
            duplicates.calls[command] += command.calls - calls
            duplicates.failed_calls[command] += command.failed_calls - failed_calls
        for code, count in errors.items():
            self._errors.count(f"{code} ", count)
            duplicates.errors.count(f"{code} ", count)
