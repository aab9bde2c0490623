"""The locks that a call needs. They follow its footprint, with these differences:

* A write needs its sources exclusively too, since it may delete an expired one.
* A whole database counts as the whole shard.
* A script needs its declared keys and the library. Its other keys are checked when it uses them.
* A command may declare its own.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from contextlib import suppress

from redraft.commands.command import Command, Kind
from redraft.commands.footprint import footprint
from redraft.commands.scopes import Scope
from redraft.commands.table import TABLE
from redraft.commands.traits import (
    ADDS_NO_ELEMENTS,
    FOR_CLIENTS,
    MOVES_ELEMENT,
    MOVES_ELEMENTS,
    POPS,
    PUSHES_LEFT,
    PUSHES_RIGHT,
)
from redraft.commands.type_registry import TYPE_GROUPS
from redraft.errors import CommandError
from redraft.keyspace.key_set import FUNCTIONS, RECEIPTS, SCRIPTS, WHOLE_SHARD, KeySet
from redraft.keyspace.waiters import DbKey, ListEnd

Call = tuple[Command, list[bytes], int]
"""A command, its arguments and its database."""

_WRITE, _SESSION = Kind.DATA_WRITE, Kind.SESSION
_PUSHES = frozenset({PUSHES_LEFT, PUSHES_RIGHT})
_MOVES = frozenset({MOVES_ELEMENT, MOVES_ELEMENTS})
_OTHER_TYPES = {"string", "bitmap", "hyperloglog", "hash", "set", "stream", "scripting"}
_STREAM_ENTRIES = {"xadd": 1, "xreadgroup": 0, "xack": 0, "xdel": 0, "xackdel": 0, "xtrim": 0}
ANY_NUMBER = 1 << 40


def keys_of(calls: Iterable[Call], *, finds_links: bool = False) -> KeySet:
    """The keys of calls with valid argument counts. With `finds_links`, a read that follows links has only the keys
    that it names. The caller must then lock each linked key when a speculative run reaches it."""
    keys = KeySet()
    for command, argv, database in calls:
        names = keys.writes if command.kind is _WRITE else keys.reads
        if command.is_scripting:
            _add_script(keys, names, (command, argv, database))
        elif command.kind is _SESSION:
            continue
        elif command.uses_first_key_only:
            names.add((database, argv[1]))
        elif command.lock_rule is not None:
            keys.update(command.lock_rule(argv))
        elif command.links is not None and (command.is_speculative or (finds_links and command.may_cross_slots)):
            names.update([(database, argv[at]) for at in command.key_positions(argv)])
        elif command.is_speculative:  # REDRAFT ONCE
            names.add((RECEIPTS, argv[2]))
            with suppress(CommandError):
                if (wrapped := TABLE.lookup_forwarded(argv[3:])).name != command.name:
                    keys.update(keys_of([(wrapped, argv[3:], database)]))
        elif command.internal and FOR_CLIENTS in command.traits:
            names.add(WHOLE_SHARD)
        else:
            names.update(map(_name_of, footprint(command, argv, database).scopes))
    return keys


def keys_of_run(command: Command, argvs: list[list[bytes]], database: int) -> KeySet:
    """Like `keys_of`, for calls of one command."""
    if command.kind is _SESSION or not command.uses_first_key_only:
        return keys_of([(command, argv, database) for argv in argvs])
    names = {(database, argv[1]) for argv in argvs}
    return KeySet(writes=names) if command.kind is _WRITE else KeySet(reads=names)


def fed_by_run(command: Command, argvs: list[list[bytes]], database: int, written: set[DbKey]) -> set[DbKey]:
    """Those of the keys `written` by calls of one command that may get data for a blocked client."""
    if command.traits & _MOVES:
        return {(database, argv[2]) for argv in argvs}
    return set() if POPS in command.traits else written


def most_served(call: Call, queues: dict[DbKey, bool]) -> int:
    """An upper limit on the waiters of a lane that a logged call serves at these keys. True marks a stream."""
    (command, argv, _), keys = call, keys_of([call])
    written = queues.keys() if keys.is_whole else queues.keys() & keys.writes
    if any(map(queues.__getitem__, written)):
        return _STREAM_ENTRIES.get(command.name, ANY_NUMBER)
    if not written or POPS in command.traits or ADDS_NO_ELEMENTS in command.traits:
        return 0
    if command.group in _OTHER_TYPES or command.group in TYPE_GROUPS:
        return 0
    if MOVES_ELEMENT in command.traits:
        return 1
    if command.uses_first_key_only and not command.name.startswith("restore"):
        return len(argv) - 2
    return ANY_NUMBER


def _name_of(scope: Scope) -> DbKey:
    database, key = scope
    return WHOLE_SHARD if database is None or key is None else (database, key)


def _add_script(keys: KeySet, names: set[DbKey], call: Call) -> None:
    command, argv, database = call
    library = FUNCTIONS if command.name.startswith(("fcall", "function")) else SCRIPTS
    if command.runs_script:
        keys.reads.add(library)
        with suppress(CommandError):
            names.update([(database, argv[at]) for at in command.key_positions(argv)])
    elif command.kind is not _SESSION:
        (keys.reads if command.name == "script|load" else names).add(library)  # additions commute


def observed_keys(popped_ends: Container[ListEnd], calls: Iterable[Call]) -> KeySet:
    """The keys whose elements the calls may return, remove or take the place of, given where blocked clients pop.
    Concurrent pushes of other clients can share a batch with the one that wakes such a client."""
    return keys_of([call for call in calls if not _only_appends(popped_ends, *call)])


def pushed_keys(calls: Iterable[Call]) -> KeySet:
    """The keys to which the calls add elements while counting or trimming the earlier ones."""
    return keys_of([call for call in calls if call[0].traits & _PUSHES or _adds_and_trims(*call[:2])])


def _adds_and_trims(command: Command, argv: list[bytes]) -> bool:
    return command.name == "xadd" and not {b"maxlen", b"minid"}.isdisjoint(map(bytes.lower, argv[2:-3]))


def _only_appends(popped_ends: Container[ListEnd], command: Command, argv: list[bytes], database: int) -> bool:
    if command.traits & _PUSHES:
        return ((database, argv[1]), PUSHES_LEFT in command.traits) not in popped_ends
    return command.name in ("xadd", "xack") and not _adds_and_trims(command, argv)
