"""Replaces the handlers of writes while a shard records its effects, or is no primary (`keyspace.replication`)."""

from __future__ import annotations

import logging
from collections.abc import Generator, Iterator, Sequence
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import cast

import redraft.datatypes.all  # noqa: F401 - declares the commands that a log may contain
from redraft.commands import errors
from redraft.commands.command import Command, Handler, Kind, Reply, RunHandler
from redraft.commands.context import Context
from redraft.commands.effect_buffer import FULL_COPY, Call, EffectBuffer, IncompleteEffectsError, record_value
from redraft.commands.effect_rules import Effect, Renamed, Rewrite
from redraft.commands.joined import Joined
from redraft.commands.replication import MAX_VALUE_BYTES, is_fenced
from redraft.errors import CommandError
from redraft.keyspace.bulk import estimated_bytes
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.cold.stored_pages import StoredPages
from redraft.keyspace.database import Database
from redraft.keyspace.indexes import encode_definitions
from redraft.keyspace.replication import Effects
from redraft.shard.batch import Run
from redraft.shard.encoding_steps import collected
from redraft.shard.entry import LoggedRun, encoded_commands, pack, select
from redraft.shard.invocation import depends_on_machine
from redraft.shard.mixed import READ, Mixed
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.btree.paged import Paged
from redraft.values.value import AnyValue

log = logging.getLogger("redraft.shard")

LARGE_VALUE_BYTES = 1 << 20
"""A result that takes more memory is not encoded while its entry is applied."""
FEW_WORDS, MAX_CACHED_LENGTH = 24, 2048
_FIRST_DATABASE, _ROLE = select(0), attrgetter("role")


_Frozen = tuple[list[bytes], Iterator[bytes]]
"""A REDRAFT STORE with only the header of its record, and the remaining pieces."""


class _Headers(dict[int, bytes]):
    """RESP headers by length."""

    def __init__(self, form: bytes) -> None:
        self._form = form

    def __missing__(self, length: int) -> bytes:
        header = self._form % length
        return header if length > MAX_CACHED_LENGTH else self.setdefault(length, header)


_ARRAYS, _STRINGS = _Headers(b"\r\n*%d"), _Headers(b"\r\n$%d\r\n")


def pack_calls(calls: Sequence[Call]) -> bytes:
    """Encode effects. For many, this takes 40% less time than hiredis.

    >>> pack_calls([[b"DEL", b""], [b"FLUSHDB"]] * 20) == (pack((b"DEL", b"")) + pack((b"FLUSHDB",))) * 20
    True
    """
    words = [*chain.from_iterable(calls)]
    if len(words) < FEW_WORDS:
        return b"".join(map(pack, map(tuple, calls)))
    parts = words * 2
    at = 0
    parts[::2] = map(_STRINGS.__getitem__, map(len, words))
    parts[1::2] = words
    for length in map(len, calls):
        parts[at] = _ARRAYS[length] + parts[at]
        at += 2 * length
    parts[0] = parts[0][2:]
    parts.append(b"\r\n")
    return b"".join(parts)


class Interceptor(dict[Command, tuple[Handler, RunHandler | None]]):
    """The handler and the bulk handler to use for each command."""

    def __missing__(self, command: Command) -> tuple[Handler, RunHandler | None]:
        assert command.handler is not None
        found = self[command] = self.wrap(command, command.handler, command.run)
        return found

    def wrap(self, command: Command, handler: Handler, run: RunHandler | None) -> tuple[Handler, RunHandler | None]:
        """The replacements for a command's handlers."""
        return handler, run


class Fence(Interceptor):
    """Refuses clients' writes, and leaves the other commands to `inner`."""

    def __init__(self, inner: Interceptor | None = None) -> None:
        self._inner = Interceptor() if inner is None else inner

    def wrap(self, command: Command, handler: Handler, run: RunHandler | None) -> tuple[Handler, RunHandler | None]:
        return (_refuse, None) if self.refuses(command) else self._inner.wrap(command, handler, run)

    @staticmethod
    def refuses(command: Command) -> bool:
        """The internal commands of clients are refused before they are logged. A recovery needs some of them too."""
        return is_fenced(command) and not command.internal


def _refuse(context: Context, argv: list[bytes]) -> Reply:
    raise CommandError(errors.READ_ONLY)


class EffectRecorder(Interceptor):
    """Applies `commands.effect_rules`. Only `FINAL_STATE` and `COPY` observe the keyspace, at a call per key.

    Encoding is the main cost. It is saved if every command of an entry has changed something and is verbatim.
    """

    def __init__(self, context: Context) -> None:
        """`context` is that of committed writes."""
        self._context = context
        self._buffer = EffectBuffer()
        self._observer = _TouchedKeys()
        context.effects = self._buffer
        self.entries: list[bytes] = []
        """The data of those that were applied since the last `take`."""
        self._joinable: list[tuple[Joined, list[Call], slice]] = []
        """The runs to coalesce if they have to be encoded."""
        self._frozen: list[_Frozen] = []
        self.unfinished: Generator[None] | None = None
        """The steps that complete the last effects. The caller of `take` resets it."""

    def count_runs(self, runs: list[LoggedRun]) -> None:
        """Note logged commands that are about to execute."""
        for _, argvs in runs:
            self._buffer.verbatim_length += len(argvs)

    def count_items(self, items: list[Run]) -> None:
        """Like `count_runs`, for a batch."""
        for command, argvs, _, _ in items:
            if isinstance(command, Mixed):
                self._buffer.verbatim_length += len(argvs) - [*map(_ROLE, command.commands)].count(READ)
            elif not isinstance(command, Command):
                self._buffer.is_verbatim = False
            elif command.kind is Kind.DATA_WRITE:
                self._buffer.verbatim_length += len(argvs)

    def take(self) -> Effects | None:
        """The effects since the last call, if there are any."""
        buffer = self._buffer
        entries = self.entries
        self.entries = []
        if not (buffer.calls or buffer.needs or buffer.preludes or len(buffer.pieces) > 1):
            buffer.is_verbatim = True
            buffer.verbatim_length = 0
            return None
        if buffer.has_new_indexes:
            buffer.library.append((b"REDRAFT", b"INDEXES", encode_definitions(self._context.keyspace.library.indexes)))
        library = pack_calls(buffer.library) if buffer.library else b""
        if buffer.is_verbatim and len(buffer.calls) == buffer.verbatim_length and len(entries) == 1:
            pieces = [_FIRST_DATABASE + encoded_commands(entries[0])]
        else:
            pieces = self._encode(buffer.pieces)
        effects = Effects(pieces, library, buffer.needs)
        self._joinable = []
        if self._frozen or buffer.preludes:
            self.unfinished = _complete(effects, buffer.pieces, self._frozen, buffer.preludes)
            self._frozen = []
        buffer.clear()
        return effects

    def _encode(self, pieces: list[list[Call]]) -> list[bytes]:
        for joined, calls, run in reversed(self._joinable):
            if call := joined.maybe_call(cast("list[list[bytes]]", calls[run])):
                calls[run] = [call]
        return [b""] * len(pieces) if self._frozen else [*map(pack_calls, pieces)]

    def wrap(self, command: Command, handler: Handler, run: RunHandler | None) -> tuple[Handler, RunHandler | None]:
        rule = command.effect or Effect.FINAL_STATE
        is_logged = command.kind is Kind.DATA_WRITE and not command.has_inner_calls
        if not is_logged or rule in (Effect.NOTHING, Effect.BY_HANDLER):
            return handler, run
        if rule is Effect.FINAL_STATE or rule is Effect.COPY:
            return partial(self._observed, rule, handler), None
        rewrite = None if isinstance(rule, Effect) else rule
        return self._recording(command, handler, rewrite), partial(self._run, command, run) if run else None

    def _recording(self, command: Command, handler: Handler, rewrite: Rewrite | None) -> Handler:
        buffer = self._buffer
        is_keyless = not command.has_keys
        blind_argc = command.blind_argc
        verbatim_name = rewrite.name if isinstance(rewrite, Renamed) else None

        def execute(context: Context, argv: list[bytes]) -> Reply:
            changes = context.db.changes
            try:
                reply = handler(context, argv)
            except Exception as error:
                if context.db.changes != changes and not isinstance(error, CommandError):
                    buffer.needs |= FULL_COPY
                raise
            if context.db.changes != changes or is_keyless:
                if rewrite is None or argv[0] == verbatim_name or len(argv) == blind_argc:
                    if buffer.database != context.database:
                        buffer.select(context.database, True)
                    buffer.calls.append(argv)
                else:
                    try:
                        rewrite(context, argv, reply)
                    except Exception as error:  # noqa: BLE001 - it must not change the reply
                        self._on_failure(error)
            return reply

        return execute

    def _run(self, command: Command, run: RunHandler, context: Context, argvs: list[list[bytes]]) -> list[Reply] | None:
        if (replies := run(context, argvs)) is not None:
            calls = self._buffer.select(context.database, True)
            if command.joined:
                self._joinable.append((command.joined, calls, slice(len(calls), len(calls) + len(argvs))))
            calls += argvs
        return replies

    def _observed(self, rule: Effect, handler: Handler, context: Context, argv: list[bytes]) -> Reply:
        keyspace = context.keyspace
        indexes = context.keyspace.library.indexes
        keyspace.observe(self._observer)
        copied = None
        try:
            reply = handler(context, argv)
            copied = argv[1] if rule is Effect.COPY and reply else None
            return reply
        finally:
            keyspace.stop_observing(self._observer)
            if keyspace.library.indexes is not indexes:
                self._buffer.note_indexes()
            try:
                self._record_values(context, copied)
            except Exception as error:  # noqa: BLE001 - it must not change the reply
                self._on_failure(error)

    def _record_values(self, context: Context, copied: bytes | None) -> None:
        keyspace = context.keyspace
        buffer = self._buffer
        touched = self._observer.keys
        self._observer.keys = {}
        hidden = keyspace.hidden()
        for database, key in touched:
            number = keyspace.number_of(database)
            value = database.stored(key)
            if (hidden and key_slot(key) in hidden) or keyspace.is_staged(number):
                continue
            size = 0 if value is None else estimated_bytes(database, key)
            if size > LARGE_VALUE_BYTES and copied is not None and (number, key) != (context.database, copied):
                context.add_effect(b"COPY", copied, key, b"DB", b"%d" % number, b"REPLACE")
            elif size > MAX_VALUE_BYTES:
                buffer.needs |= FULL_COPY
            elif size <= LARGE_VALUE_BYTES or value is None or isinstance(value, bytes | Cold):
                record_value(buffer, number, key, b"" if value is None else database.record(key), b"0", b"grestore")
            else:
                pieces = _frozen_pieces(value, database.deadline(key), keyspace.cold_store.pages)
                record_value(buffer, number, key, next(pieces), b"0", b"grestore")
                buffer.calls[-1] = call = [*buffer.calls[-1]]
                self._frozen.append((call, pieces))

    def _on_failure(self, error: Exception) -> None:
        if depends_on_machine(error):
            raise error
        log.error("a write could not be recorded, so followers will copy all data again", exc_info=error)
        self._buffer.needs |= FULL_COPY

    def on_expired(self, database: Database, keys: list[bytes]) -> None:
        """Record keys that are about to be deleted or overwritten because they have expired."""
        keyspace = self._context.keyspace
        if keys and keyspace.undo_log is None and self._context.effects is not None:
            self._buffer.select(keyspace.number_of(database)).append((b"DEL", *keys))


def _frozen_pieces(value: AnyValue, deadline_ms: int | None, pages: StoredPages) -> Iterator[bytes]:
    """A value's record as of the first piece. Raises IncompleteEffectsError."""
    pin = (object(), None)
    rewrites = pages.rewrites
    if is_paged := isinstance(value, Paged):
        snapshot = value.copy()
        pages.pins[pin] = [snapshot]
        value = cast(AnyValue, snapshot)
    try:
        for piece in codec.frozen_pieces(codec.freeze(value), deadline_ms):
            yield piece
            if is_paged and pages.rewrites != rewrites:
                raise IncompleteEffectsError
    finally:
        pages.pins.pop(pin, None)


def _complete(
    effects: Effects, calls: list[list[Call]], frozen: list[_Frozen], preludes: list[Iterator[list[Call]]]
) -> Generator[None]:
    prelude = []
    try:
        for some in chain(*preludes):
            prelude += [pack_calls(some)] if some else []
            yield
        for call, rest in frozen:
            call[3] = b"".join([call[3], *(yield from collected(rest))])
    except IncompleteEffectsError, ColdReadError:
        effects.needs |= FULL_COPY
    else:
        effects.pieces = [*map(pack_calls, calls)] if frozen else effects.pieces
        effects.prelude = tuple(prelude)


class _TouchedKeys:
    """Implements `keyspace.Observer`."""

    def __init__(self) -> None:
        self.keys: dict[tuple[Database, bytes], None] = {}

    def on_write(self, database: Database, key: bytes, notify: bool) -> None:
        self.keys[database, key] = None

    def on_replace(self, number: int) -> None:
        raise AssertionError("a command that replaces a database needs its own rule")
