"""The unit of work that a coordinator accepts."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence

from redraft.commands.command import Command
from redraft.node.base.slot_map import SlotMap
from redraft.node.clients.session import Session
from redraft.node.transactions.execution import Execution
from redraft.node.transport.transaction_messages import Granted


class Operation(ABC):
    """Work for one session that takes effect at one instant. It ends with either `complete` or `fail`.

    A *direct* operation lists commands that its shards execute independently at the commit. A *speculative* one
    computes its effects in `run`.
    """

    def __init__(self, session: Session) -> None:
        self.session = session
        self.shards: set[int] = set()
        """The shards to lock."""
        self.is_read_only = False
        self.declares_no_writes = False
        """Whether it changes no data (`pause.changes_data`), trusting the `no-writes` flag of scripts. That exempts it
        from pauses. It may still log effects if it is speculative, so this does not make a retry safe."""
        self.needs_locks = False
        """Whether `on_locked` must be called even if the commands could be read without locks."""
        self.is_speculative = False
        self.commands: list[list[bytes]] = []
        """The commands of a direct operation, in the session's database."""
        self.targets: list[int] = []
        """The shard of each of them."""
        self.watchers: Sequence[Session] = ()
        """The sessions whose watches `run` checks."""
        self.weight = 1
        """The approximate cost, in small commands."""
        self.map_version = 0
        """The slot map version at the last `plan`."""
        self.retries = 0
        self.refused_attempts = 0
        """How many of its attempts had an entry that a shard refused."""

    @abstractmethod
    def plan(self, slot_map: SlotMap) -> None:
        """Set the shards, and the commands if it is direct. Called again whenever slots have moved."""

    def calls(self) -> Iterable[tuple[int, list[bytes]]]:
        """The calls that are known before planning, each with its database, for prefetching."""
        return [(self.session.database, argv) for argv in self.commands]

    def on_locked(self, grants: Mapping[int, Granted]) -> None:  # noqa: B027 - optional
        """Called in each attempt when all its locks are granted, before anything is submitted."""

    @abstractmethod
    def run(self, execution: Execution) -> None:
        """Execute speculatively, through `Execution.run_unit`. May be called many times."""

    @abstractmethod
    def refuse(self, errors: Mapping[int, str], only: Callable[[Command], bool] | None = None) -> None:
        """Give up the work that needs one of these shards, each with its error text; with `only`, just the work with
        a command for which it holds. `plan` is called next, and must leave that work out."""

    @abstractmethod
    def complete(self, replies: list[bytes]) -> None:
        """Report success. `replies` has one encoded reply for each of `commands`."""

    @abstractmethod
    def fail(self, text: str) -> None:
        """Report an error. Nothing was written unless it is `UNKNOWN_OUTCOME`."""
