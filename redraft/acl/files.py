"""Users as declared by the `user` lines of a configuration or an ACL file."""

from __future__ import annotations

import os
from collections.abc import Iterable

from redraft.acl.rules import RuleError, apply_rules, check_name
from redraft.acl.user import User, new_user
from redraft.commands.table import CommandTable
from redraft.config.access_rules import ALL_DATABASES, is_disabled_user
from redraft.config.file import Line
from redraft.config.settings import Settings
from redraft.errors import CommandError, UserError


def configured_users(settings: Settings, table: CommandTable) -> dict[bytes, User]:
    """The users that a node's configuration declares; a later line replaces an earlier one. Raises UserError."""
    users = {}
    for line in settings.user_lines:
        try:
            user = _parse(line, settings, table)
        except UserError:
            if not is_disabled_user(line):  # earlier releases accept these without validating them
                raise
        else:
            users[user.name] = user
    return users


def users_in_file(lines: Iterable[Line], settings: Settings, table: CommandTable) -> dict[bytes, User]:
    """The users for ACL LOAD. Raises UserError."""
    users: dict[bytes, User] = {}
    for line in lines:
        user = _parse(line, settings, table)
        if users.setdefault(user.name, user) is not user:
            raise line.error(f"Duplicate user '{line.words[0]}' found")
    return users


def _parse(line: Line, settings: Settings, table: CommandTable) -> User:
    if not line.words:
        raise line.error("wrong number of arguments")
    name, *words = map(os.fsencode, line.words)
    if name in (b"on", b"off") and not {b"on", b"off"} & {*words}:
        raise line.error("the user name is missing")
    if b">" in words:
        raise line.error(f"rule {words.index(b'>') + 1}: the password is empty")
    rules = [word for word in words if word.lower() != ALL_DATABASES.encode()]
    all_channels = settings.grants_all_channels
    try:
        check_name(name)
        return apply_rules(new_user(name, all_channels=all_channels), rules, table, all_channels=all_channels)
    except RuleError as error:  # the rule itself may be a mistyped password
        where = f"rule {words.index(error.rule) + 1}" if error.rule in words else "selector"
        raise line.error(f"{where}: {error.reason}") from None
    except CommandError as error:
        raise line.error(error.text.removeprefix("ERR ")) from None
