"""The replicated ACL users: a part of the metadata group's state that is kept outside `ClusterMetadata`, so that a user
change neither adds a metadata version nor affects routing.

Definitions are opaque here. The proposer evaluates the rules and logs the result, which takes effect only if those
users are unchanged since it read them. Replicas therefore agree whichever commands and rules their versions know.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

Rules = bytes
"""The ACL rules that build a user from scratch. Passwords appear only as hashes."""
Definitions = dict[bytes, Rules | None]
"""Rules by user name; None means that there is no such user."""
CONFLICT = "the users were changed concurrently"


class ChangeUsers(msgspec.Struct, frozen=True, array_like=True, tag="users"):
    """Defines or deletes users atomically. Needs level `USERS`."""

    users: dict[bytes, Rules | None]
    """The new definitions; None deletes a user."""
    read_index: int
    """The log index up to which the proposer had applied changes."""
    time_ms: int
    """The proposer's wall clock, for point-in-time restores."""
    reads_all: bool = False
    """Whether a concurrent change to any other user is a conflict, too."""
    declared: Definitions = {}
    """What the proposer's files now say about some users; it changes none of them. Needs level `DECLARED_USERS`."""


class UserRecord(msgspec.Struct, frozen=True, array_like=True):
    """The last change to a user. It is kept after a deletion, so that a configuration file cannot revive the user."""

    index: int
    rules: Rules | None


class UserTable:
    """The users that result from a prefix of the metadata log."""

    def __init__(self, records: Mapping[bytes, UserRecord] | None = None) -> None:
        self.records = dict(records or {})
        self.index = max((record.index for record in self.records.values()), default=0)
        """The log index of the last change."""
        self.declared: dict[bytes, UserRecord] = {}
        """What any node's files last said about each user."""
        self.history: set[tuple[bytes, Rules | None]] = set()
        """Every definition that a user has had."""

    def undeclared(self, edits: Definitions, after: int) -> Definitions:
        """The edits that no node has declared after a log index."""
        return {
            name: rules
            for name, rules in edits.items()
            if (last := self.declared.get(name)) is None or last.index <= after or last.rules != rules
        }

    def conflicts_with(self, change: ChangeUsers) -> bool:
        """Whether a change is based on outdated definitions."""
        if change.reads_all:
            return self.index > change.read_index
        return any(self.records[name].index > change.read_index for name in change.users if name in self.records)

    def apply(self, change: ChangeUsers, index: int) -> bool:
        """Apply the change at a log index. Returns False, and changes nothing, on a conflict."""
        if self.conflicts_with(change):
            return False
        self.records |= {name: UserRecord(index, rules) for name, rules in change.users.items()}
        self.declared |= {name: UserRecord(index, rules) for name, rules in change.declared.items()}
        self.history.update(change.users.items())
        self.index = index
        return True
