"""Checks that handlers access only the keys of their calls' footprints.

While a handler runs, its keyspace and databases are switched to subclasses that check each access. Violations are
collected instead of raised, because the executor would turn an exception into a reply. A script is checked through the
commands that it calls.
"""

from __future__ import annotations

from collections.abc import Callable
from types import FunctionType
from typing import Any

from redraft.commands.command import Command, Kind
from redraft.commands.footprint import footprint
from redraft.commands.scopes import Scope, covers
from redraft.commands.table import CommandTable
from redraft.keyspace.database import Database
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.spill.spilled_database import SpilledDatabase

EXEMPT = frozenset(
    {
        "redraft|reap",
        "redraft|reap-from",
        "redraft|reap-unlocked",
        "redraft|receive",
        "redraft|generations",  # acts only on an empty shard
        "redraft|bring",
        "redraft|bulk",
        "redraft|own",
        "redraft|usage",
        "redraft|clear",
    }
)
"""The commands that work on keys which clients cannot see: expired ones, and those in other shards' slots."""

_READ_KEY = "__contains__ get peek stored type_name record exists deadline delete_if_expired"
_READ_KEYS = "get_all get_resident stored_all resident_all existing unexpired volatile_among"
_READ_DATABASE = "keys_from keys_by_position keys_in_slot keys_between random_key keys_matching maybe_keys_in_range"
_WRITE_KEY = "put put_silently signal_change touch delete take set_deadline mutable begin_change"
_WRITE_KEYS = "replace_all"


class _Execution:
    """One invocation of a handler, for a call or a run of calls."""

    current: _Execution | None = None
    """None inside a checked method, whose own accesses are not the handler's."""

    def __init__(self, command: Command, argvs: list[list[bytes]], context: Any) -> None:
        footprints = [footprint(command, argv, context.database) for argv in argvs]
        self.readable = {scope for each in footprints for scope in each.scopes}
        self.writable = {scope for each in footprints for scope in each.writes}
        self.keyspace: Keyspace = context.keyspace
        self.outside: list[str] = []


def _checking(method: Callable[..., Any], scopes_of: Callable[..., list[Scope]], writes: bool) -> Callable[..., Any]:
    def checked(self: Any, *args: Any, **options: Any) -> Any:
        execution, _Execution.current = _Execution.current, None
        try:
            if execution is not None:
                for scope in scopes_of(execution.keyspace, self, args):
                    is_staged = execution.keyspace.is_staged(scope[0])
                    if not is_staged and not covers(execution.writable if writes else execution.readable, scope):
                        execution.outside.append(f"{'writes' if writes else 'reads'} {scope}")
            return method(self, *args, **options)
        finally:
            _Execution.current = execution

    return checked


def _methods(base: type, reads: str, writes: str, scopes_of: Callable[..., list[Scope]]) -> dict[str, Any]:
    names = [*reads.split(), *writes.split()]
    return {name: _checking(getattr(base, name), scopes_of, name in writes.split()) for name in names}


def _checking_database(base: type) -> type:
    return type("CheckedDatabase", (base,), {
        "__slots__": (),
        **_methods(base, _READ_KEY, _WRITE_KEY, lambda space, db, args: [(space.number_of(db), args[0])]),
        **_methods(
            base, _READ_KEYS, _WRITE_KEYS, lambda space, db, args: [(space.number_of(db), key) for key in args[0]]
        ),
        **_methods(base, _READ_DATABASE, "", lambda space, db, args: [(space.number_of(db), None)]),
        **_methods(base, "memory_bytes", "", lambda *_: []),  # the reply limit measures any keys, and returns none
    })  # fmt: skip


def _checking_classes() -> tuple[type, dict[type, Any]]:
    """The keyspace's class, and a subclass for each class of databases."""

    def database(keyspace: Keyspace, number: int) -> Database:
        found = Keyspace.database(keyspace, number)  # may be new
        found.__class__ = classes.get(type(found), type(found))
        return found

    classes: dict[type, Any] = {base: _checking_database(base) for base in (Database, SpilledDatabase)}
    whole = _methods(Keyspace, "", "flush_database swap", lambda space, _, args: [(number, None) for number in args])
    return type("CheckedKeyspace", (Keyspace,), {"__slots__": (), "database": database, **whole}), classes


_CLASSES = _checking_classes() if isinstance(Database.get, FunctionType) else None
"""None in a compiled simulator, whose classes cannot be replaced."""


def _checked(command: Command, handler: Callable[..., Any], violations: list[str], *, is_run: bool) -> Any:
    def invoke(context: Any, arguments: Any) -> Any:
        assert _CLASSES is not None
        argvs = arguments if is_run else [arguments]
        execution = _Execution.current = _Execution(command, argvs, context)
        keyspace, databases = execution.keyspace, list(execution.keyspace.databases.values())
        keyspace.__class__ = _CLASSES[0]
        for database in databases:
            database.__class__ = _CLASSES[1].get(type(database), type(database))
        try:
            return handler(context, arguments)
        finally:
            _Execution.current, keyspace.__class__ = None, Keyspace
            for database in (*databases, *keyspace.databases.values()):
                database.__class__ = SpilledDatabase if isinstance(database, SpilledDatabase) else Database
            if execution.outside:
                violations.append(f"{argvs[0]!r:.200} {execution.outside[0]}, which is outside its footprint")

    return invoke


def checked_table(source: CommandTable, violations: list[str]) -> CommandTable:
    """A copy of a table whose data commands append to `violations` when they exceed their footprints."""
    table = CommandTable(source)
    for parent in table if _CLASSES else ():
        for command in (parent, *parent.subcommands.values()):
            if command.handler and not (
                command.kind is Kind.SESSION
                or command.has_inner_calls
                or command.is_coordinated
                or command.name in EXEMPT
            ):
                command.handler = _checked(command, command.handler, violations, is_run=False)
                if command.run is not None:
                    command.run = _checked(command, command.run, violations, is_run=True)
    return table
