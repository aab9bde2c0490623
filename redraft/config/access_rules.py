"""Reads `user` lines and `aclfile`, and recognizes the lines that only spell out `requirepass`.

Such a line gives the default user every permission and at most one password. It sets `requirepass`, and so can
authenticate peers. If it has the password in clear text, it also declares that user, like other lines (`acl.files`).
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from redraft.config.file import Line, option_of, parse_text, quote, read_text, split_line

USER = "user"
DEFAULT_USER = "default"
ALL_DATABASES = "alldbs"
"""A rule of Valkey that holds for every user here."""
_KEYS, _CHANNELS, _COMMANDS, _DATABASES = _ALL = ("~*", "&*", "+@all", ALL_DATABASES)
_GRANTS = {
    "allkeys": _KEYS, "%rw~*": _KEYS, "%wr~*": _KEYS, "allchannels": _CHANNELS, "allcommands": _COMMANDS,
    **{rule: rule for rule in _ALL},
}  # fmt: skip
_REVOCATIONS = {"resetkeys": _KEYS, "resetchannels": _CHANNELS, "nocommands": _COMMANDS, "resetdbs": _DATABASES}
_NEUTRAL = ("sanitize-payload", "skip-sanitize-payload", "clearselectors")


@dataclass
class _User:
    """The result of applying a user's rules from left to right."""

    permissions: set[str]
    is_enabled: bool = False
    nopass: bool = False
    passwords: dict[str, bytes] = field(default_factory=dict)
    """Clear text by SHA-256 digest; empty where only the digest is known."""
    has_other_rules: bool = False


def password_digest(password: bytes) -> str:
    """Return the SHA-256 hex digest that represents a password in ACL rules."""
    return hashlib.sha256(password).hexdigest()


def find_acl_file(name: str, data_dir: str) -> str:
    """Look up a relative name in the data directory, as Redis does, and then in the working directory."""
    path = os.path.join(data_dir, name)
    return os.path.abspath(path if os.path.exists(path) else name)


def read_acl_file(path: str) -> list[Line]:
    """The `user` lines of an ACL file, which has no quoting. Raises UserError."""
    lines = list(parse_text(read_text(path, "aclfile"), path, quoting=False))
    for line in lines:
        if line.name != USER:
            raise line.error("an aclfile may contain only user lines")
    return lines


def extract_requirepass(lines: Iterable[Line], requirepass: bytes, *, all_channels: bool) -> tuple[bytes, list[Line]]:
    """Return the resulting `requirepass`, and the lines that declare users. `all_channels` is `acl-pubsub-default`.
    Raises UserError."""
    declarations = []
    for line in lines:
        if not line.words:
            raise line.error("wrong number of arguments")
        user = _evaluate(line.words[1:], all_channels)
        password = _as_requirepass(user, requirepass) if line.words[0] == DEFAULT_USER else None
        if password is None:
            declarations.append(line)
        elif requirepass and password != requirepass:
            raise line.error("this password conflicts with requirepass or an earlier user line; keep only one of them")
        else:
            requirepass = password
    return requirepass, declarations


def clear_password(words: Sequence[str], *, all_channels: bool = False) -> bytes:
    """The `requirepass` that the arguments of a `user` line set by themselves; empty if there is none."""
    return (words[0] == DEFAULT_USER and _as_requirepass(_evaluate(words[1:], all_channels), b"")) or b""


def with_clear_password(words: Sequence[str], password: bytes) -> list[str] | None:
    """Rewrite the words of an ACL LIST line so that they set `requirepass`; None if that would change the user."""
    hashed = f"#{password_digest(password)}"
    clear = [f">{os.fsdecode(password)}" if word == hashed else word for word in words]
    return clear if password and clear_password(clear[1:]) == password else None


def is_disabled_user(line: Line) -> bool:
    """Whether a line declares a named user who clearly cannot log in."""
    name, *rules = line.words
    user = _evaluate(rules, all_channels=False)
    is_off = not user.is_enabled and (not user.passwords or "off" in map(str.lower, rules))
    return name != DEFAULT_USER and is_off and not user.has_other_rules


def replace_user_lines(lines: Sequence[str], users: Sequence[bytes], password: bytes) -> list[str]:
    """Replace the `user` lines of a configuration by `users`, which are in the format of ACL LIST. A line for the
    default user stays unless it is replaced, because it may set `requirepass`. It keeps doing so for `password`."""
    words = [os.fsdecode(user).split(" ") for user in users]
    unwritten = {each[1]: " ".join(map(quote, with_clear_password(each, password) or each)) for each in words}
    keeps_default = DEFAULT_USER not in unwritten
    result = []
    for raw in lines:
        name = user_of(raw)
        if name in unwritten:
            result.append(unwritten.pop(name))
        elif not name or (name == DEFAULT_USER and keeps_default):
            result.append(raw)
    if unwritten:
        result = [*(result[:-1] if result[-1:] == [""] else result), *unwritten.values(), ""]
    return result


def user_of(raw: str) -> str:
    """The user that a raw configuration line declares, or an empty string."""
    return " ".join((split_line(raw) or [])[1:]).partition(" ")[0] if option_of(raw) == USER else ""


def _evaluate(rules: Sequence[str], all_channels: bool) -> _User:
    initial = {_DATABASES, _CHANNELS} if all_channels else {_DATABASES}
    user = _User(set(initial))
    for rule in rules:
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
            user.has_other_rules = True
    return user


def _as_requirepass(user: _User, requirepass: bytes) -> bytes | None:
    """The value of `requirepass` that is equivalent to a user, if there is one."""
    if user.has_other_rules or not user.is_enabled or user.permissions != {*_ALL}:
        return None
    if user.nopass or (requirepass and [*user.passwords] == [password_digest(requirepass)]):
        return requirepass
    return (next(iter(user.passwords.values())) or None) if len(user.passwords) == 1 else None
