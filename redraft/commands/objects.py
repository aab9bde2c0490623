"""Value introspection: OBJECT, MEMORY USAGE and helpers for DEBUG OBJECT (Redis: object.c)."""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands import errors
from redraft.commands.context import Context
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.table import command, container
from redraft.common.integers import parse_int64
from redraft.errors import CommandError
from redraft.keyspace import database_memory
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.values import string
from redraft.values.value import AnyValue

SHARED_INTEGERS = 10_000
"""Redis shares the objects of the integers below this; their REFCOUNT is INT_MAX."""
INT_MAX = 2**31 - 1

_WHEN_SWITCHING = (
    "Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust."
)
_NO_LFU = f"ERR An LFU maxmemory policy is not selected, access frequency not tracked. {_WHEN_SWITCHING}"
_NO_LRU = f"ERR An LFU maxmemory policy is selected, idle time not tracked. {_WHEN_SWITCHING}"

_about_key = partial(
    command, arity=3, flags="readonly", group="generic", keys=(2, 2, 1), access="RO", acl="keyspace",
    tips=("nondeterministic_output",),
)  # fmt: skip

container(
    "OBJECT", -2, group="generic", since="2.2.3", summary="Inspect a key's value", help_since="6.2.0",
    help_acl="keyspace",
)  # fmt: skip


def encoding(value: AnyValue) -> bytes:
    """A value's encoding, as reported by OBJECT ENCODING."""
    return string.encoding(value) if isinstance(value, (bytes, bytearray)) else value.encoding()


def refcount(value: AnyValue) -> int:
    """A value's reference count, as reported by OBJECT REFCOUNT."""
    if isinstance(value, bytes) and len(value) <= 4:
        number = parse_int64(value)
        if number is not None and 0 <= number < SHARED_INTEGERS:
            return INT_MAX
    return 1


@_about_key(
    "OBJECT ENCODING", since="2.2.3", summary="Get the encoding that Redis would use for a value", syntax="key",
    traits="no_keymiss no_touch",
)  # fmt: skip
def object_encoding(context: Context, argv: list[bytes]) -> Any:
    value = context.get(argv[2])
    return None if value is None else encoding(value)


@_about_key(
    "OBJECT REFCOUNT", since="2.2.3", summary="Get the reference count that Redis would report for a value",
    syntax="key", traits="no_keymiss no_touch",
)  # fmt: skip
def object_refcount(context: Context, argv: list[bytes]) -> Any:
    value = context.get(argv[2])
    return None if value is None else refcount(value)


@_about_key(
    "OBJECT IDLETIME", since="2.2.3", summary="Get a key's idle time in seconds", syntax="key",
    traits="no_keymiss no_touch",
)  # fmt: skip
def object_idletime(context: Context, argv: list[bytes]) -> Any:
    if not context.exists(argv[2]):
        return None
    uses, undo_log = context.accesses.uses, context.keyspace.undo_log
    if uses is not None and uses.frequency is not None:
        raise CommandError(_NO_LRU)
    if isinstance(undo_log, KeyspaceUndoLog) and undo_log.has_touched((context.database, argv[2])):
        return 0  # a script's writes are recorded only when they are applied
    return context.accesses.idle_s(context.db, argv[2])


@_about_key(
    "OBJECT FREQ", since="4.0.0", summary="Get a key's logarithmic access counter (LFU policies only)", syntax="key",
    traits="no_keymiss no_touch",
)  # fmt: skip
def object_freq(context: Context, argv: list[bytes]) -> Any:
    if not context.exists(argv[2]):
        return None
    uses = context.accesses.uses
    if uses is None or uses.frequency is None:
        raise CommandError(_NO_LFU)
    return uses.frequency_of(context.db, argv[2])


container("MEMORY", -2, group="server", since="4.0.0", summary="Inspect memory usage", help_since="4.0.0")


_USAGE_OPTIONS = Grammar(Option(b"samples", bounded(0, errors.SYNTAX, invalid=errors.NOT_AN_INTEGER)))


@command(
    "MEMORY USAGE", -3, "readonly", group="server", since="4.0.0", keys=(2, 2, 1), access="RO", acl="read",
    summary="Estimate the memory of a key and its value",
    complexity="O(N) where N is the number of samples.", syntax="key [SAMPLES count]",
    traits="no_keymiss no_touch opaque_reply no_lookup",
)  # fmt: skip
def memory_usage(context: Context, argv: list[bytes]) -> Any:
    _USAGE_OPTIONS.parse(argv, 3)
    return database_memory.usage_bytes(context.db, argv[2]) if context.exists(argv[2]) else None
