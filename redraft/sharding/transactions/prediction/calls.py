"""The interface through which an operation executes speculatively on the locked shards.

An operation may run several times and only its last run counts, so it must be deterministic and must `defer` every
side effect. While `is_predicting`, replies may be wrong and of any type; an exception then just ends the run.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence
from typing import NoReturn, Protocol

from redraft.commands.command import Command, Reply
from redraft.commands.table import CommandTable
from redraft.node.resources import NodeResources
from redraft.node.sessions.session import Session
from redraft.node.shard_context import ShardContext
from redraft.shard.script_context import LoggedCall
from redraft.shard.trial import Trial
from redraft.sharding.transactions.prediction.remote_shard import RemoteShard
from redraft.sharding.transactions.prediction.script_memo import ScriptMemo


class RunAborted(BaseException):
    """The run cannot continue and will be repeated. Not an `Exception`, so that no handler turns it into a reply."""


class Postponed(RunAborted):
    """A shard is not ready for the operation, which gives up its locks and is repeated after a while. If the arguments
    name shards, only their local replicas are not ready, and it continues with their leaders instead."""


class Paused(Postponed):
    """The operation has itself done a part of the work that it needs, so waiting longer would not help."""


class Continuation:
    """Stands for a reply that is computed after the commit, without locks."""

    def start(self, on_done: Callable[[Reply], None]) -> None:
        """Pass the reply to `on_done` in a later tick. It is `SNAPSHOT_LOST` if repeating the command may help."""
        raise NotImplementedError

    def discard(self) -> None:
        """Undo its effects, because its reply is not sent."""
        raise NotImplementedError


class Continuing(enum.Enum):
    """Whether a command may return a `Continuation`."""

    NEVER = enum.auto()
    ONCE = enum.auto()
    """The command may continue after the commit, but its operation cannot be repeated."""
    REPEATABLY = enum.auto()
    AGAIN = enum.auto()
    """The command may continue after the commit, and its operation is already being repeated."""


class ScriptUnit(Protocol):
    """The part of a unit's state that belongs to its scripts."""

    script_memo: ScriptMemo | None


class ShardCalls(Protocol):
    """One speculative run. Shards are identified by index."""

    node: NodeResources[ShardContext]
    table: CommandTable
    session: Session | None
    """The session whose command is running."""
    time_ms: int
    """The transaction's timestamp."""
    seed: int
    """A random number that is the same in every run of the current unit."""
    has_flushed_scripts: bool
    """Set once this run has executed SCRIPT FLUSH, which the node's script cache does not know yet."""
    stored_scripts: set[tuple[int, str]]
    """The shards and digests of the scripts that this run has found or added."""
    publishes: bool
    """Set once this run has deferred a Pub/Sub message."""
    continuing: Continuing
    is_predicting: bool
    """Whether this run has used a predicted reply, and will therefore be repeated."""
    is_certain: bool
    """Whether this run has used no predicted reply, and has read no unlocked key that may be stale."""

    @property
    def unit(self) -> ScriptUnit:
        """The state of the current unit, which outlives the run."""

    @property
    def used(self) -> Mapping[int, Trial | RemoteShard]:
        """The shards that this run has used."""

    def remote_shard(self, shard: int) -> RemoteShard | None:
        """Count a shard as used if it is locked, and return it if it has no usable local replica."""

    def next_seed(self) -> int:
        """A number for a script of the current unit: unique to it, and the same in every run."""

    def cancel_unit(self, text: str) -> NoReturn:
        """Refuse the current unit with an error that does not depend on any reply. Raises RunAborted."""

    def shard_of(self, key: bytes) -> int:
        """The shard that owns a key."""

    def all_shards(self) -> Sequence[int]:
        """All shards of the cluster."""

    def call(self, shard: int, database: int, argv: list[bytes], *, is_counted: bool = True) -> Reply:
        """Execute a data command, possibly an internal one, whose keys are all in `shard`. It sees the earlier calls
        and never blocks. An error is returned as the reply. A write is logged if it changed anything or is internal.
        Raises RunAborted; if the write does not fit in memory, the whole unit is then refused. `is_counted`
        refers to its lookups."""

    def execute(self, command: Command, argv: list[bytes], database: int) -> Reply:
        """Like `call`, for any data command or script with a valid arity, wherever its keys are."""

    def execute_unnamed(self, command: Command, argv: list[bytes], database: int) -> Reply:
        """Like `execute`, for a call whose keys may not be locked yet. It follows no links (`commands.links`)."""

    def refuse_unit(self, text: str) -> NoReturn:
        """Fail the whole current unit with an error, leaving nothing written. Raises RunAborted."""

    def refusal(self) -> str:
        """The OOM or disk error of a locked shard that accepts no more data; empty if all do."""

    def key_effects(self) -> list[LoggedCall]:
        """The calls of this run that have changed a key or an index definition."""

    def defer(self, action: Callable[[], object]) -> None:
        """Run `action` after the commit, if this run is the last."""
