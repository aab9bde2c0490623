"""Users as declared by the `user` lines of a configuration or an ACL file."""

from __future__ import annotations

import os
from collections.abc import Iterable

from redraft.acl.rules import RuleError, apply_rules, check_name
from redraft.acl.user import DEFAULT_USER, User, default_user, new_user
from redraft.commands.table import CommandTable
from redraft.config.access_rules import ALL_DATABASES, extract_requirepass, is_disabled_user
from redraft.config.file import Line
from redraft.config.settings import Settings
from redraft.errors import CommandError, UserError


def configured_users(settings: Settings, table: CommandTable) -> dict[bytes, User]:
    """The users that a node's configuration declares, except by setting `requirepass`. Raises UserError."""
    return declared_users(settings.user_lines, settings, table)


def declared_rules(settings: Settings, table: CommandTable) -> dict[str, dict[bytes, bytes]]:
    """The canonical rules of all `user` lines, by origin and name. Raises UserError."""
    return {
        origin: {name: user.describe() for name, user in declared_users(lines, settings, table).items()}
        for origin, lines in settings.user_sources.lines.items()
    }


def duplicate_error(line: Line) -> UserError:
    """The error for a line that repeats a user."""
    return line.error(f"Duplicate user '{line.words[0]}' found")


def declared_users(lines: Iterable[Line], settings: Settings, table: CommandTable) -> dict[bytes, User]:
    """The users of some lines; a later line replaces an earlier one. Raises UserError."""
    users = {}
    for line in lines:
        try:
            user = _parse(line, settings, table)
        except UserError:
            # Earlier releases accept these two kinds of lines without validating them.
            password, others = extract_requirepass([line], b"", all_channels=settings.grants_all_channels)
            if not others or (line.words[0] == DEFAULT_USER.decode() and line.words not in _declarations(settings)):
                users[DEFAULT_USER] = default_user(settings.requirepass if others else password)
            elif not is_disabled_user(line):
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
            raise duplicate_error(line)
    return users


def _declarations(settings: Settings) -> set[tuple[str, ...]]:
    return {line.words for line in settings.user_lines}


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
