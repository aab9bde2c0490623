"""Keyspace events: what Redis tells of a command that has changed keys (notify.c and its callers).

Theory. A handler knows nothing of events. Its declaration says what they are (`events=`), in words:

    "l lpush"               each key that was changed has an event `lpush`, of class l; and `del`, if that removed it
    "s sinterstore|del"     a key that the command removed has only `del`
    "$ set, g expire"       two events

or, where that depends on the call, by a function that looks at it and tells them (`Call.tell`). Classes are the letters
of `notify-keyspace-events`. That a key is new (class n) or was found to be over its time (x) follows from what was
changed, and comes first.

The keyspace says which keys were changed, by the same rule that WATCH goes by. So a command that changes nothing has no
events, and a replica that executes it has the same as the leader.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from redraft.keyspace.keyspace import Keyspace

DELETED = ("g", b"del")
REMOVALS = (b"del", b"evicted")
"""Events that say themselves that a key is gone."""


class Event(NamedTuple):
    """One event."""

    kind: str
    name: bytes
    database: int
    key: bytes


class Told(NamedTuple):
    """An event as a declaration has it."""

    kind: str
    name: bytes
    only_if_there: bool
    """Whether a key that is gone has the `del` instead of it."""


@cache
def read(text: str) -> tuple[Told, ...]:
    """What a declaration says. Raises ValueError."""
    found = []
    for part in text.split(", "):
        kind, _, names = part.partition(" ")
        name, bar, instead = names.partition("|")
        if len(kind) != 1 or kind not in "g$lshztxe" or not name or (bar and instead != "del"):
            raise ValueError(f"{part!r} is no event")
        found.append(Told(kind, name.encode(), bool(bar)))
    return tuple(found)


class Call:
    """A command that was executed, and the events that it has."""

    __slots__ = ("_keyspace", "argv", "changed", "database", "events", "later", "touched", "was_there")

    def __init__(self, keyspace: Keyspace, database: int, argv: list[bytes]) -> None:
        self._keyspace = keyspace
        self.database = database
        """The selected database."""
        self.argv = argv
        self.changed: dict[tuple[int, bytes], None] = {}
        """Database and key of what was changed, in order."""
        self.touched: dict[tuple[int, bytes], None] = {}
        """Database and key of all that was written, also where WATCH does not count that as a change."""
        self.was_there: set[tuple[int, bytes]] = set()
        """The touched keys that existed before the command, or whose event `new` was emitted already."""
        self.events: list[Event] = []
        self.later: list[tuple[str, bytes]] = []
        """Events that are emitted after the declared ones: each a text as a declaration has it, and a key."""

    def is_there(self, key: bytes, database: int | None = None) -> bool:
        """Whether the key exists now."""
        return self._keyspace.database(self.database if database is None else database).peek(key) is not None

    def tell(self, text: str, key: bytes, database: int | None = None) -> None:
        """Tell the events of one key; `text` is as a declaration has it."""
        number = self.database if database is None else database
        is_there = self.is_there(key, number)
        for kind, name, only_if_there in read(text):
            if is_there and (number, key) not in self.was_there:
                self.was_there.add((number, key))
                self.events.append(Event("n", b"new", number, key))
            if is_there or not only_if_there:
                self.events.append(Event(kind, name, number, key))
        if not is_there and name not in REMOVALS:
            self.events.append(Event(*DELETED, number, key))

    def tell_of_other(self, from_name: str, source: bytes, to_name: str, target: bytes, database: int) -> None:
        """Tell that a value has left one key for another, new one."""
        self.events += (
            Event("n", b"new", database, target), Event("g", from_name.encode(), self.database, source),
            Event("g", to_name.encode(), database, target),
        )  # fmt: skip


EventRule = str | Callable[[Call], None]
"""What a declaration says of a command's events."""


def tell(rule: EventRule, call: Call) -> None:
    """Tell the events of a call."""
    if callable(rule):
        rule(call)
    elif rule:
        for database, key in call.changed:
            call.tell(rule, key, database)
    for text, key in call.later:
        call.tell(text, key)


def of_touched(text: str) -> EventRule:
    """A rule that gives events to every key that was written, also where WATCH sees no change (XGROUP CREATE)."""

    def rule(call: Call) -> None:
        for database, key in call.touched:
            call.tell(text, key, database)

    return rule
