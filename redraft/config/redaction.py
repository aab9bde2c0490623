"""Quotes a configuration line in an error message without revealing a password.

The line is invalid, so a password may be anywhere in it: after a misspelled name, joined to the name, after another
option's value, or on a line of its own. A word is therefore shown only if there is a reason to consider it safe.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Sequence

from redraft.common.addresses import REDACTED, redact
from redraft.config.options import BY_NAME
from redraft.config.scalar_types import Secret

_NAMES = {*BY_NAME, "include", "user"}
_SECRET_NAMES = ("user", "rename-command", *(name for name, each in BY_NAME.items() if isinstance(each.kind, Secret)))
_SECRET_HINT = re.compile("pas|pw|secret|auth")
_TRIVIAL_VALUE = re.compile(r"[0-9]{1,3}([kmg]b?)?|yes|no|.?")
_WORD_BREAK = re.compile(r"[\s\\]")
_NAME = re.compile(r"[\w.-]*")


def redact_line(name: str, values: Sequence[str], separator: str = " ") -> str:
    """An option's name and values as typed, with asterisks from the first word that may be a secret."""
    key = name.lower().lstrip("-")
    is_known = key in _NAMES
    if not is_known and (shown_name := _redact_name(name, has_no_value=not values)) != name:
        return shown_name
    is_secret = key in _SECRET_NAMES if is_known else resembles_secret(key)
    shown: list[str] = []
    for value in values:
        is_own_value = is_known and not shown and not _WORD_BREAK.search(value)
        if is_secret or not (is_own_value or _TRIVIAL_VALUE.fullmatch(value)):
            shown.append(REDACTED)
            break
        shown.append(redact(value))
    return name + separator + " ".join(shown) if shown else name


def resembles_secret(key: str) -> bool:
    """Whether a lower-case word may be the name of an option that takes a password, however it is spelled."""
    return bool(_SECRET_HINT.search(key) or difflib.get_close_matches(key, _SECRET_NAMES, 1, 0.75))


def _redact_name(name: str, *, has_no_value: bool) -> str:
    """The part of an unknown option's name that is safe to show."""
    key = name.lower().lstrip("-")
    if len(key) <= 2:
        return name
    for secret in _SECRET_NAMES:
        if key.startswith(secret):
            return name[: len(name) - len(key) + len(secret)] + REDACTED
    head: str = _NAME.findall(name)[0]
    if has_no_value and not name.startswith("--") and head.lower() not in _NAMES:
        return REDACTED
    return name if head == name else head + REDACTED
