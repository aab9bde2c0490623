"""Derives keyspace events (`commands.events`) from the changes that commands make.

The emitter wraps command handlers and is installed only while events are needed. The node delivers them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from redraft.commands.command import Command, Handler, Kind
from redraft.commands.context import Context
from redraft.commands.events import DELETED, Call, Event, emit
from redraft.commands.overwrite_events import with_overwrites
from redraft.keyspace.database import Database
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.ownership import Ownership
from redraft.keyspace.waiters import DbKey
from redraft.shard.invocation import missing_keys
from redraft.slots import key_slot

log = logging.getLogger("redraft.shard")

Listener = Callable[[list[Event]], None]


class EventEmitter:
    """Observes one keyspace and emits the events of each command."""

    def __init__(
        self, keyspace: Keyspace, listener: Listener, on_misses: Listener | None = None, overwrites: bool = False
    ) -> None:
        """`listener` receives the events of each logged command. `on_misses` enables keymiss events, and receives those
        of reads, which only this replica executes. `overwrites` enables `commands.overwrite_events`."""
        self._overwrites = overwrites
        self._old_types: dict[tuple[int, bytes], bytes | None] = {}
        self._listener = listener
        self._on_misses = on_misses
        self._call: Call | None = None
        """The command that is being executed."""
        self._now_ms = 0
        self._handlers: dict[Command, Handler] = {}
        self.follow(keyspace)

    def follow(self, keyspace: Keyspace) -> None:
        """Start observing `keyspace`."""
        self._keyspace = keyspace
        keyspace.observe(self)

    def leave(self) -> None:
        """Stop observing the keyspace."""
        self._keyspace.stop_observing(self)
        self._handlers.clear()  # ends reference cycles

    def maybe_handler(self, command: Command) -> Handler | None:
        """A command's handler, wrapped so that it reports events; None where there are none to report."""
        found = self._handlers.get(command)
        if found is None:
            found = self._handlers[command] = self._wrap(command)
        return found if found is not command.handler else None

    def _wrap(self, command: Command) -> Handler:
        handler = command.handler
        assert handler is not None
        if command.kind is Kind.DATA_READ:
            return handler if self._on_misses is None else self._reading(command, handler)
        return self._writing(command, handler)

    def _writing(self, command: Command, handler: Handler) -> Handler:
        def execute(context: Context, argv: list[bytes]) -> Any:
            missed = _miss_events(missing_keys(context, command, argv)) if self._on_misses else ()
            call = self._call = context.call = Call(self._keyspace, context.database, argv)
            self._now_ms = context.now_ms
            ownership = self._keyspace.ownership
            try:
                reply = handler(context, argv)
                call.events += missed
                _generate_events(command, call)
                if self._overwrites:
                    call.events = list(with_overwrites(call.events, self._old_types, self._type_of))
            finally:
                self._old_types.clear()
                self._call = context.call = None
                if call.events:
                    self._publish(call.events, ownership, self._listener if context.writes else self._on_misses)
            return reply

        return execute

    def _type_of(self, database: int, key: bytes) -> bytes | None:
        return self._keyspace.database(database).type_name(key, self._now_ms)

    def _reading(self, command: Command, handler: Handler) -> Handler:
        def execute(context: Context, argv: list[bytes]) -> Any:
            reply = handler(context, argv)
            self.emit_misses(missing_keys(context, command, argv))
            return reply

        return execute

    def emit_misses(self, keys: list[DbKey]) -> None:
        """Emit the `keymiss` events of calls that are not logged."""
        if keys and self._on_misses is not None:
            self._on_misses(_miss_events(keys))

    def _publish(self, events: list[Event], ownership: Ownership | None, listener: Listener | None) -> None:
        """Report events, except for keys that another shard owned when the command began: those were only copies."""
        if ownership is not None and (elsewhere := ownership.elsewhere):
            events = [event for event in events if key_slot(event.key) not in elsewhere]
        if events and listener is not None:
            listener(events)

    def on_write(self, database: Database, key: bytes, notify: bool) -> None:
        """Record that the current command is about to change a key."""
        call = self._call
        if call is None:
            return
        number = self._keyspace.number_of(database)
        if 0 < self._keyspace.library.replication.staging <= number:
            return
        place = number, key
        if place not in call.touched:
            if key in database:
                if (deadline_ms := database.deadline(key)) is not None and deadline_ms <= self._now_ms:
                    call.events.append(Event("x", b"expired", number, key))
                    return
                if database.field_deadlines.size and not database.exists(key, self._now_ms):
                    call.events += (Event("h", b"hexpired", number, key), Event(*DELETED, number, key))
                    return
                call.existed.add(place)
                if self._overwrites:
                    self._old_types[place] = database.type_name(key, self._now_ms)
            call.touched[place] = None
        if notify:
            call.changed[place] = None

    def on_replace(self, number: int) -> None:
        """Do nothing: FLUSHDB and SWAPDB emit no per-key events."""


def _generate_events(command: Command, call: Call) -> None:
    """Generate a call's events. A failure is local to this node, so it must not change the command's reply."""
    try:
        emit(command.events, call)
    except Exception:
        log.exception("failed to generate keyspace events for %s with %d arguments", command.name, len(call.argv) - 1)


def _miss_events(keys: list[DbKey]) -> list[Event]:
    return [Event("m", b"keymiss", *db_key) for db_key in keys]
