"""Error types shared by all layers.

A replicated state machine may return only what every replica would return, so errors are classified by cause:

* `CommandError` is a reply. It depends only on the log, the keyspace and the arguments, so it is the same on every
  replica. Its text matches Redis's.
* `StorageError` and its subclasses depend on the local machine. They stop the node and are never the reply to a write.
* `UserError` reports invalid command-line or configuration input with a message and an exit code, without a traceback.

Client protocol errors are in `resp.parser`, and Raft's errors in `raft.errors`.
"""

from __future__ import annotations

from typing import Self

EXIT_OK = 0
EXIT_FAILURE = 1
EXIT_USAGE = 2
"""The arguments or options are invalid."""
EXIT_UNREACHABLE = 3
"""No node is reachable."""
EXIT_IN_USE = 3
"""A command that needs a stopped node found it running."""
EXIT_REFUSED = 4
"""A server refused the request, or its state does not allow it."""
EXIT_UNKNOWN_OUTCOME = 5
"""A change was not confirmed in time and may still take effect."""

MESSAGE_SEPARATOR = "\nredraft: "
"""Joins independent messages in one `UserError`, so that each is printed with the program's name."""


class RedraftError(Exception):
    """Base class of redraft's own errors."""


class CommandError(RedraftError):
    """An error reply. The text starts with its code (`ERR`, `WRONGTYPE`, …) and matches Redis's.

    A handler raises it to fail a command. It can also be a reply value, including inside an array, as with EXEC.
    """

    @property
    def text(self) -> str:
        """The reply text without the leading `-` and the trailing CRLF."""
        return str(self.args[0])

    def as_reply(self) -> Self:
        """Prepare a caught error to be kept as a value, and return it.

        Its traceback, and those of the errors that led to it, refer to the frames that keep it. A server never frees
        such a cycle once it has survived a collection (`server.system.gc_control`), nor the values in those frames.
        """
        self.__traceback__ = self.__context__ = self.__cause__ = None
        return self


class UncatchableError(CommandError):
    """An error reply that also ends the calling script, whose `pcall` cannot catch it."""


class StorageError(RedraftError):
    """A disk or operating system failure that must stop the node."""


class CorruptDataError(StorageError):
    """Stored data is invalid: a bad checksum, a hole in a log or an unknown format."""


CORRUPTION_ADVICE = (
    "replace a cluster node that has corrupt files (redraft replace OLD NEW); repair a standalone node (redraft "
    "repair DIR), or one with the only replica of a shard"
)
"""Advice printed when a `CorruptDataError` stops a node."""


class DiskFullError(StorageError):
    """A write failed because the disk is full."""


class OldCopyError(StorageError):
    """The data directory is a stale copy from before other nodes joined the cluster."""


OLD_COPY = (
    "the data directory is an old copy from before other nodes joined the cluster, and they have newer data. Delete "
    "it and replace this node with a new one (redraft replace OLD NEW); or, if the other nodes are permanently "
    "lost, force a single-node cluster (redraft recover)"
)


class DirectoryInUseError(StorageError):
    """Another process holds the data directory."""


class UserError(RedraftError):
    """Invalid user input. The message is printed after `redraft: `, and `exit_code` is the process's exit status."""

    def __init__(self, message: str, exit_code: int = EXIT_FAILURE) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class UsageError(UserError):
    """A usage text that already names the program, and is printed as it is."""


def reason_of(error: BaseException) -> str:
    """Return an error's message, without the "[Errno N]" prefix of an OSError."""
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
