"""Looking into values: OBJECT, MEMORY USAGE, and DEBUG OBJECT's facts (Redis: object.c)."""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.commands.table import command, container
from redraft.common.integers import parse_int64
from redraft.errors import CommandError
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
    "OBJECT", -2, group="generic", since="2.2.3", summary="What can be told about a key's value", help_since="6.2.0",
    help_acl="keyspace",
)  # fmt: skip


def encoding(value: AnyValue) -> bytes:
    """What OBJECT ENCODING answers for a value."""
    return string.encoding(value) if isinstance(value, (bytes, bytearray)) else value.encoding()


def refcount(value: AnyValue) -> int:
    """What OBJECT REFCOUNT answers for a value."""
    if isinstance(value, bytes) and len(value) <= 4:
        number = parse_int64(value)
        if number is not None and 0 <= number < SHARED_INTEGERS:
            return INT_MAX
    return 1


@_about_key(
    "OBJECT ENCODING", since="2.2.3", summary="Tell how Redis would hold a key's value in memory", syntax="key",
    traits="misses_nothing looks_only",
)  # fmt: skip
def object_encoding(context: Context, argv: list[bytes]) -> Any:
    value = context.get(argv[2])
    return None if value is None else encoding(value)


@_about_key(
    "OBJECT REFCOUNT", since="2.2.3", summary="Tell how many references Redis would hold to a key's value",
    syntax="key", traits="misses_nothing looks_only",
)  # fmt: skip
def object_refcount(context: Context, argv: list[bytes]) -> Any:
    value = context.get(argv[2])
    return None if value is None else refcount(value)


@_about_key(
    "OBJECT IDLETIME", since="2.2.3", summary="Seconds since a key was used; 0 where no key is evicted", syntax="key",
    traits="misses_nothing looks_only",
)  # fmt: skip
def object_idletime(context: Context, argv: list[bytes]) -> Any:
    if not context.exists(argv[2]):
        return None
    if context.uses is None:
        return 0
    if context.uses.frequency is not None:
        raise CommandError(_NO_LRU)
    return context.uses.idle_s(context.db, argv[2])


@_about_key(
    "OBJECT FREQ", since="4.0.0", summary="The logarithmic counter of a key's uses, under an LFU policy", syntax="key",
    traits="misses_nothing looks_only",
)  # fmt: skip
def object_freq(context: Context, argv: list[bytes]) -> Any:
    if not context.exists(argv[2]):
        return None
    if context.uses is None or context.uses.frequency is None:
        raise CommandError(_NO_LFU)
    return context.uses.frequency_of(context.db, argv[2])


container("MEMORY", -2, group="server", since="4.0.0", summary="What can be told about memory", help_since="4.0.0")


@command(
    "MEMORY USAGE", -3, "readonly", group="server", since="4.0.0", keys=(2, 2, 1), access="RO", acl="read",
    summary="Estimate the memory of a key and its value",
    complexity="O(N) where N is the number of samples.", syntax="key [SAMPLES count]",
    traits="misses_nothing looks_only always_answers no_lookup",
)  # fmt: skip
def memory_usage(context: Context, argv: list[bytes]) -> Any:
    for position in range(3, len(argv), 2):
        if argv[position].lower() != b"samples" or position + 1 == len(argv):
            raise CommandError(errors.SYNTAX)
        if parse.integer(argv[position + 1]) < 0:
            raise CommandError(errors.SYNTAX)
    return None if context.get(argv[2]) is None else context.db.usage_bytes(argv[2])
