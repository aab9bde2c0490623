"""Reads encoded effects (`commands.effect_buffer`)."""

from __future__ import annotations

from redraft.commands.scopes import ALL_DATABASES, Scope
from redraft.commands.type_registry import OWN_EFFECTS
from redraft.resp.parser import unpack_calls

Calls = list[list[bytes]]
KEYLESS = frozenset({b"SELECT", b"FLUSHDB", b"FLUSHALL", b"SWAPDB"})
KEY_STEPS = {b"MSET": 2, b"DEL": 1}
RENAMES = frozenset({b"RENAME", b"COPY"})
"""The only effects that carry a value to another key: RENAME, and `COPY source target DB n REPLACE`."""
CONTAINERS = frozenset({b"XGROUP", b"REDRAFT"})
_WITH_KEY = frozenset({b"STORE", b"EXTEND", b"RECEIPT", b"TRIM", b"ADOPT"})


def keys_of_effect(argv: list[bytes]) -> list[bytes]:
    """The keys that an effect names."""
    if (name := argv[0]) in KEY_STEPS:
        return argv[1 :: KEY_STEPS[name]]
    if name in RENAMES:
        return argv[1:3]
    if name in KEYLESS or (name == b"REDRAFT" and argv[1] not in _WITH_KEY and argv[1] not in OWN_EFFECTS):
        return []
    return argv[2:3] if name in CONTAINERS else argv[1:2]


def with_key(argv: list[bytes], key: bytes) -> list[bytes]:
    """An effect that names one key, for another key."""
    at = 2 if argv[0] in CONTAINERS else 1
    return [*argv[:at], key, *argv[at + 1 :]]


def is_move(argv: list[bytes]) -> bool:
    """Whether an effect is a MOVE, whose name is as the client wrote it."""
    return argv[0].upper() == b"MOVE"


def written_scopes(effects: bytes) -> list[Scope]:
    """What some effects may change. Raises CommandError."""
    found, database = list[Scope](), 0
    for argv in unpack_calls(effects):
        if argv[0] == b"SELECT" and argv[-1].isdigit():
            database = int(argv[-1])
        elif (keys := keys_of_effect(argv)) and argv[0] != b"COPY" and not is_move(argv):
            found += [(database, key) for key in keys]
        else:
            return [ALL_DATABASES]
    return found
