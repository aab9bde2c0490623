"""Redis ACL rules in the configuration (`user` lines and `aclfile`): each is enforced or refused, never ignored.

A node has one user, `default`, with every permission and at most one password. Rules that describe exactly that are
reduced to `requirepass`. The password is needed in clear text, because nodes and the archiver authenticate with it.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from redraft.config.file import Line, parse_text, read_text

USER = "user"
DEFAULT_USER = "default"
_KEYS, _CHANNELS, _COMMANDS, _DATABASES = _ALL = ("~*", "&*", "+@all", "alldbs")
_GRANTS = {
    "allkeys": _KEYS, "%rw~*": _KEYS, "%wr~*": _KEYS, "allchannels": _CHANNELS, "allcommands": _COMMANDS,
    **{rule: rule for rule in _ALL},
}  # fmt: skip
_REVOCATIONS = {"resetkeys": _KEYS, "resetchannels": _CHANNELS, "nocommands": _COMMANDS, "resetdbs": _DATABASES}
_NEUTRAL = ("sanitize-payload", "skip-sanitize-payload", "clearselectors")
_SUPPORTED = "the supported form is: user default on >PASSWORD ~* &* +@all"


@dataclass
class _User:
    """The result of applying a user's rules from left to right."""

    permissions: set[str]
    is_enabled: bool = False
    nopass: bool = False
    passwords: dict[str, bytes] = field(default_factory=dict)
    """Clear text by SHA-256 digest; empty where only the digest is known."""
    unsupported_rule: int = 0
    """The position of the first rule that is not understood, from 1. Its text may be a mistyped password."""


def password_digest(password: bytes) -> str:
    """Return the SHA-256 hex digest that represents a password in ACL rules."""
    return hashlib.sha256(password).hexdigest()


def read_acl_file(name: str, data_dir: str) -> list[Line]:
    """The `user` lines of an ACL file, which has no quoting. A relative name is looked up in the data directory, as in
    Redis, and then in the working directory. Raises UserError."""
    path = os.path.join(data_dir, name)
    if not os.path.exists(path):
        path = os.path.abspath(name)
    lines = list(parse_text(read_text(path, "aclfile"), path, quoting=False))
    for line in lines:
        if line.name != USER:
            raise line.error("an aclfile may contain only user lines")
    return lines


def required_password(lines: Iterable[Line], requirepass: bytes, *, all_channels: bool) -> bytes:
    """The password that `user` lines and `requirepass` together require of clients.

    `all_channels` says whether users start with access to all channels (`acl-pubsub-default`). Raises UserError for
    rules that cannot be enforced.
    """
    for line in lines:
        if not line.words:
            raise line.error("wrong number of arguments")
        name, *rules = line.words
        user = _evaluate(rules, all_channels)
        if name == DEFAULT_USER:
            _check_unrestricted(user, line)
            requirepass = _password(user, requirepass, line)
        elif user.is_enabled or user.unsupported_rule or (user.passwords and "off" not in map(str.lower, rules)):
            raise line.error(f"users other than default cannot be enforced; {_SUPPORTED}")
    return requirepass


def _evaluate(rules: Sequence[str], all_channels: bool) -> _User:
    initial = {_DATABASES, _CHANNELS} if all_channels else {_DATABASES}
    user = _User(set(initial))
    for position, rule in enumerate(rules, 1):
        keyword, prefix, password = rule.lower(), rule[:1], os.fsencode(rule[1:])
        if keyword == "reset":
            user = _User(set(initial))
        elif keyword in ("on", "off"):
            user.is_enabled = keyword == "on"
        elif keyword in ("nopass", "resetpass"):
            user.nopass, user.passwords = keyword == "nopass", {}
        elif prefix == ">" and password:
            user.nopass = False
            user.passwords[password_digest(password)] = password
        elif prefix == "#":
            user.nopass = False
            user.passwords.setdefault(keyword[1:], b"")
        elif prefix in ("<", "!"):
            user.passwords.pop(password_digest(password) if prefix == "<" else keyword[1:], None)
        elif keyword in _GRANTS:
            user.permissions.add(_GRANTS[keyword])
        elif keyword in _REVOCATIONS or prefix == "-":
            user.permissions.discard(_REVOCATIONS.get(keyword, _COMMANDS))
        elif keyword not in _NEUTRAL and prefix not in ("+", "~", "%", "&"):  # A partial grant takes nothing away.
            user.unsupported_rule = user.unsupported_rule or position
    return user


def _check_unrestricted(user: _User, line: Line) -> None:
    if user.unsupported_rule:
        raise line.error(f"rule {user.unsupported_rule} cannot be enforced; {_SUPPORTED}")
    if not user.is_enabled:
        raise line.error(f"the default user cannot be disabled; {_SUPPORTED}")
    if missing := [rule for rule in _ALL if rule not in user.permissions]:
        raise line.error(f"permissions narrower than {' '.join(missing)} cannot be enforced; {_SUPPORTED}")


def _password(user: _User, requirepass: bytes, line: Line) -> bytes:
    if user.nopass:
        return requirepass  # The stricter setting wins.
    if len(user.passwords) != 1:
        raise line.error(f"exactly one password, or nopass, is required; {_SUPPORTED}")
    [(digest, password)] = user.passwords.items()
    if requirepass and password_digest(requirepass) != digest:
        raise line.error("this password conflicts with requirepass or an earlier user line; keep only one of them")
    if not requirepass and not password:
        raise line.error("a password hash alone cannot be enforced; also set requirepass to that password")
    return requirepass or password
