"""Combines the replicated users with a node's configuration.

A user that the cluster has defined or deleted follows the cluster. Any other follows the configuration. `requirepass`
is the password of a default user that would otherwise need none.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from redraft.acl.rules import parse_user
from redraft.acl.user import DEFAULT_USER, User, default_user
from redraft.cluster.users import Rules, UserRecord
from redraft.config.settings import Settings

Users = dict[bytes, User]


def is_open(user: User) -> bool:
    """Whether anyone can act as this user, with all rights."""
    return user.enabled and user.nopass and user.permissions.is_unrestricted


def with_password(user: User, password: bytes) -> User:
    """Replace a user's passwords as `requirepass` does: an empty one means `nopass`."""
    return replace(user, nopass=not password, passwords=default_user(password).passwords)


class UserDefinitions:
    """Builds users from replicated records and the configuration."""

    def __init__(self, settings: Settings, configured: Users) -> None:
        self._settings = settings
        self.configured = configured
        self._parsed: dict[bytes, tuple[Rules, User]] = {}

    def explicit(self, records: Mapping[bytes, UserRecord]) -> Users:
        """The users as they were defined, without regard to `requirepass`."""
        users = {name: user for name, user in self.configured.items() if name not in records}
        return users | {name: self._parse(name, each.rules) for name, each in records.items() if each.rules is not None}

    def effective(self, records: Mapping[bytes, UserRecord]) -> Users:
        """The users to enforce, always including the default user."""
        users = self.explicit(records)
        default = users.setdefault(DEFAULT_USER, default_user())
        if default.nopass:
            users[DEFAULT_USER] = with_password(default, self._settings.requirepass)
        return users

    def _parse(self, name: bytes, rules: Rules) -> User:
        if name not in self._parsed or self._parsed[name][0] != rules:
            self._parsed[name] = rules, parse_user(name, rules)
        return self._parsed[name][1]
