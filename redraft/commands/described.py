"""Builds the COMMAND INFO and COMMAND DOCS replies from declarations (Redis: server.c)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from functools import cache
from typing import Any

from redraft.commands import syntax
from redraft.commands.command import FLAGS, Command
from redraft.commands.key_finders import KeywordFinder, MigrateFinder, NumkeysFinder, StreamsFinder
from redraft.commands.syntax import Argument
from redraft.commands.traits import MAY_WAIT, SCANS_CLUSTER
from redraft.resp.reply import Map, SetReply, Status

_FOR_DEVELOPERS = ("debug", "pfdebug", "pfselftest", "replconf", "restore-asking")
"""The commands that COMMAND DOCS flags as `syscmd`."""
_REDIS_8_TIPS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(
        ("acl|deluser", "acl|save", "acl|setuser", "client|setname", "config|resetstat", "config|rewrite"),
        ("request_policy:all_nodes", "response_policy:all_succeeded"),
    ),
    "latency|reset": ("request_policy:all_nodes", "response_policy:agg_sum"),
    "msetnx": (),
    "randomkey": ("request_policy:all_shards", "response_policy:special", "nondeterministic_output"),
    "scan": ("nondeterministic_output", "request_policy:special", "response_policy:special"),
}
"""The tips that differ from the declared ones, which are those of Redis 7.0."""


def _statuses(words: Iterable[str]) -> list[Status]:
    return [Status(word.encode()) for word in words]


def flags(declared: Command, *, is_extended: bool) -> frozenset[str]:
    """A command's flags. With `is_extended`, scripts may call the blocking pops, as they may since Redis 7.2."""
    return declared.flags - {"noscript"} if is_extended and declared.blocking else declared.flags


def for_version(declared: Command, *, as_redis_8: bool) -> Command:
    """The declaration that COMMAND shows. It may be a copy, which must not be executed."""
    if SCANS_CLUSTER in declared.traits:  # cluster clients route it by its cursor, though any node can serve it
        return replace(declared, first_key=1, last_key=1, key_step=1, key_access="not_key")
    if as_redis_8 and declared.name in _REDIS_8_TIPS:
        return replace(declared, tips=_REDIS_8_TIPS[declared.name])
    if as_redis_8 and declared.name == "sinterstore":
        return replace(declared, key_access="OW update; RO access")
    return declared


def entry(declared: Command, *, is_extended: bool = False, as_redis_8: bool = False) -> list[Any]:
    """A command's ten-element COMMAND INFO entry."""
    declared = for_version(declared, as_redis_8=as_redis_8)
    shown = flags(declared, is_extended=is_extended)
    if as_redis_8 and MAY_WAIT in declared.traits:
        shown = shown - {"noscript"} | {"blocking"}
    return [
        declared.name.encode(),
        declared.arity,
        SetReply(_statuses(flag for flag in FLAGS if flag in shown)),
        declared.first_key,
        declared.last_key,
        declared.key_step,
        SetReply(_statuses(f"@{category}" for category in declared.acl_categories())),
        SetReply([tip.encode() for tip in declared.tips]),
        SetReply(_key_specs(declared)),
        SetReply([entry(sub, is_extended=is_extended, as_redis_8=as_redis_8) for sub in declared.public_subcommands()]),
    ]


# Key specifications.


def _keys_counted(step: int) -> list[Any]:
    return [(b"type", b"keynum"), (b"spec", Map([(b"keynumidx", 0), (b"firstkey", 1), (b"keystep", step)]))]


def _key_index(position: int | None) -> list[Any]:
    return [(b"type", b"index"), (b"spec", Map([(b"index", position)]))]


def _key_keyword(keyword: bytes, start: int) -> list[Any]:
    return [(b"type", b"keyword"), (b"spec", Map([(b"keyword", keyword), (b"startfrom", start)]))]


def _key_range(last: int, step: int, limit: int = 0) -> list[Any]:
    return [(b"type", b"range"), (b"spec", Map([(b"lastkey", last), (b"keystep", step), (b"limit", limit)]))]


def _key_specs(declared: Command) -> list[Any]:
    """A command's Redis key specifications, one per declared access."""
    specs: list[Any] = []
    accesses = declared.accesses()
    for number, access in enumerate(accesses):
        finder = declared.find_keys
        if isinstance(finder, NumkeysFinder):
            before = finder.first is not None and number == 0
            search = _key_index(finder.first if before else finder.position)
            find = _key_range(0, 1) if before else _keys_counted(finder.step)
        elif isinstance(finder, KeywordFinder) and not (finder.anywhere and number):
            search = _key_keyword(finder.keywords[number - 1], finder.start) if number else _key_index(1)
            find = _key_range(0, 1)
        elif isinstance(finder, MigrateFinder):
            search, find = (
                (_key_keyword(b"KEYS", -2), _key_range(-1, 1)) if number else (_key_index(3), _key_range(0, 1))
            )
        elif isinstance(finder, StreamsFinder):
            search, find = _key_keyword(b"STREAMS", finder.start), _key_range(-1, 1, limit=2)
        elif finder is not None:
            search, find = [(b"type", b"unknown"), (b"spec", Map())], [(b"type", b"unknown"), (b"spec", Map())]
        else:
            several = len(accesses) > 1
            first = declared.first_key + number * declared.key_step if several else declared.first_key
            last = declared.last_key
            if last < 0 and number == len(accesses) - 1:
                reach = last
            else:
                reach = 0 if several or last == declared.first_key else last - first
            search = _key_index(first)
            find = _key_range(reach, 1 if reach == 0 else declared.key_step)
        spec = Map([(b"notes", access.note.encode())] if access.note else [])
        spec += [
            (b"flags", SetReply(_statuses(access.flags))),
            (b"begin_search", Map(search)),
            (b"find_keys", Map(find)),
        ]
        specs.append(spec)
    return specs


# Documentation.


def documentation(declared: Command) -> Map:
    """A command's COMMAND DOCS entry."""
    found = Map(
        [
            (b"summary", declared.summary.encode()),
            (b"since", declared.since.encode()),
            (b"group", declared.group.encode()),
            (b"complexity", declared.complexity.encode()),
        ]
    )
    if declared.deprecated:
        since, _, replaced_by = declared.deprecated.partition(" ")
        found.append((b"doc_flags", SetReply([Status(b"deprecated")])))
        found.append((b"deprecated_since", since.encode()))
        found.append((b"replaced_by", replaced_by.encode()))
    elif declared.name in _FOR_DEVELOPERS:
        found.append((b"doc_flags", SetReply([Status(b"syscmd")])))
    arguments = syntax.parse(declared.syntax)
    if history := _history(declared.history, arguments):
        found.append((b"history", SetReply([[version.encode(), text.encode()] for version, text in history])))
    if arguments:
        found.append((b"arguments", _arguments(declared.syntax)))
    if declared.subcommands:
        subs = [(sub.name.encode(), documentation(sub)) for sub in declared.public_subcommands()]
        found.append((b"subcommands", Map(subs)))
    return found


@cache
def _arguments(line: str) -> list[Map]:
    """The argument tree for COMMAND DOCS. Cached, because redis-cli requests all of them at every start."""
    return [_argument(argument) for argument in syntax.parse(line)]


def _argument(argument: Argument) -> Map:
    found = Map([(b"name", argument.name.encode()), (b"type", argument.kind.encode())])
    if argument.key_spec is not None:
        found.append((b"key_spec_index", argument.key_spec))
    for name, text in (
        (b"token", argument.token), (b"since", argument.since), (b"deprecated_since", argument.deprecated_since),
    ):  # fmt: skip
        if text is not None:
            found.append((name, text.encode()))
    if argument.flags:
        found.append((b"flags", SetReply(_statuses(argument.flags))))
    if argument.arguments:
        found.append((b"arguments", [_argument(each) for each in argument.arguments]))
    return found


def _history(history_text: str, arguments: tuple[Argument, ...]) -> list[tuple[str, str]]:
    """The changes of each version: the arguments that it added, and what the declaration's `history` says."""
    added: dict[str, list[str]] = {}
    for argument in syntax.walk(arguments):
        if argument.since is not None:
            added.setdefault(argument.since, []).extend(f"`{word}`" for word in syntax.words(argument))
    changes = [(version, f"Added {', '.join(dict.fromkeys(words))}") for version, words in added.items()]
    for change in history_text.split("; ") if history_text else ():
        version, _, text = change.partition(" ")
        changes.append((version, text))
    return sorted(changes, key=lambda change: [int(part) for part in change[0].split(".")])
