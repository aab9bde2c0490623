"""The context of a speculative command's handler: one shard's `Speculator`, or a cross-shard transaction."""

from __future__ import annotations

from typing import Any, Protocol

from redraft.commands.command import Command, Reply
from redraft.commands.table import CommandTable

LoggedCall = tuple[Command, list[bytes], int]
"""A command, its arguments and its database."""


class LeftShard(BaseException):
    """A script needs another shard, so it must be rolled back and run by a coordinator. Not an `Exception`, so that no
    handler turns it into a reply."""


class ScriptContext(Protocol):
    """The data that one call of a script, a library command or REDRAFT ONCE can reach."""

    table: CommandTable
    database: int
    services: Any
    """The script runner."""

    @property
    def time_ms(self) -> int:
        """The timestamp of the writes."""

    @property
    def scripts_version(self) -> object:
        """A token that is replaced whenever the logged scripts may have changed."""

    def function_sources(self) -> dict[str, bytes]:
        """The code of each function library, by name."""

    def find_receipt(self, key: bytes) -> tuple[bytes | None, int]:
        """An idempotency record, if it exists, and the number of records in its shard."""

    def has_written(self) -> bool:
        """Whether the call has changed a key."""

    def effects_from(self, start: int) -> list[LoggedCall]:
        """The call's effects as they will be logged, without the first `start`."""

    def select(self, number: bytes) -> None:
        """Select the database for the following commands. Raises CommandError."""

    def type_of(self, key: bytes) -> bytes | None:
        """The name of a key's type. This counts as neither a call nor a lookup."""

    def read(self, command: Command, argv: list[bytes]) -> Reply:
        """Execute a read and return its reply or error."""

    def write(self, command: Command, argv: list[bytes]) -> Reply:
        """Execute a write and return its reply or error."""

    def apply_blind_writes(self, command: Command, argv: list[bytes]) -> Reply:
        """Like `write`, but execution may wait for the next read or `flush_blind_writes`."""

    def flush_blind_writes(self) -> None:
        """Execute the pending blind writes."""

    def attempt(self, command: Command, argv: list[bytes]) -> Reply:
        """Execute a speculative command and return its reply or error."""

    def record(self, argv: list[bytes], key: bytes | None = None) -> None:
        """Execute and log an internal command in the shard of `key`, or else in every shard of this context."""

    def storable(self, command: Command, reply: Reply) -> Reply:
        """The reply to keep in an idempotency record: an error if it is too large."""

    def defer(self, command: Command, argv: list[bytes]) -> None:
        """Execute a node command (PUBLISH) after the commit."""
