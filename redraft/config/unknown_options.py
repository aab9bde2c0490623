"""Explains why a directive is not an option, including the directives that only a Redis in another role accepts."""

from __future__ import annotations

from collections.abc import Iterable

from redraft.common.spelling import did_you_mean, nearest
from redraft.config.options import BY_NAME

_BAD_LINE = "Bad directive or wrong number of arguments"
_MODULE_PREFIXES = ("search-", "ts-", "bf-", "cf-")
"""The options of the modules that come with Redis 8. Those of other modules have the form MODULE.NAME."""
_SYNONYMS = {"password": "requirepass", "host": "bind", "data-dir": "dir", "secret": "cluster-secret"}
"""What other programs call some options. The nearest spelling would be another option."""
_FILE_DIRECTIVES = ("include", "user")
_SERVER_FLAGS = ("check-config", "print-config", "help", "user")


def nearest_option(name: str, other_names: Iterable[str] = ()) -> str:
    """The option, or the one of `other_names`, that an unknown name may stand for; empty if none is close."""
    close = nearest(name, (*BY_NAME, *_SYNONYMS, *other_names))
    return _SYNONYMS.get(close, close)


def explain_unknown(name: str, *, is_in_file: bool) -> str:
    """The reason for refusing a directive with this lower-case name, in a file or on the command line."""
    if name == "sentinel":
        return (
            "redraft does not run as a Sentinel of other servers; for Sentinel clients, set sentinel-port on the nodes"
        )
    if name.startswith(_MODULE_PREFIXES) or "." in name.strip("."):
        return f"{_BAD_LINE} (redraft loads no modules, so remove their options)"
    return _BAD_LINE + did_you_mean(nearest_option(name, _FILE_DIRECTIVES if is_in_file else _SERVER_FLAGS))
