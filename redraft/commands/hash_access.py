"""How handlers look up and change hashes, whose fields may have expired.

A hash without field TTLs is handed out as it is. Any other is wrapped, so that expired fields stay hidden and changes
reach the database's index of field deadlines.
"""

from __future__ import annotations

from redraft.commands import errors
from redraft.commands.context import Context
from redraft.commands.events import Event
from redraft.errors import CommandError
from redraft.keyspace.field_deadlines import HASH_COST
from redraft.levels import EXPIRY_BY_POSITION
from redraft.values import change_tracking
from redraft.values.expiring_hash import ExpiringHash
from redraft.values.hash import Hash
from redraft.values.hash_view import AnyHash, HashView, visible
from redraft.values.thresholds import Thresholds

__all__ = ["AnyHash", "HashEditor", "find_hash", "writable_hash", "writable_ttl_hash"]

RECLAIMED_PER_WRITE = 16
"""A write removes up to this many expired fields of its hash. All replicas must use the same number."""


class HashEditor(HashView):
    """A view with the write methods of `ExpiringHash`. An expired field counts as missing."""

    __slots__ = ("_context", "_has_emitted", "_key")

    def __init__(self, context: Context, key: bytes, value: ExpiringHash) -> None:
        """The caller must have called `Database.begin_change`."""
        super().__init__(value, context.now_ms)
        self._context, self._key = context, key
        self._has_emitted = False

    def set(self, field: bytes, value: bytes, limits: Thresholds) -> bool:
        """Set a field, clear its TTL, and return whether it is new."""
        self._remove_if_expired(field)
        is_new = self.value.set(field, value, limits)
        self._reindex()
        return is_new

    def set_all(self, items: list[bytes], limits: Thresholds) -> int:
        """Set alternating fields and values, clear their TTLs, and return the number of new fields."""
        if self.value.ttls.count_due(self.now_ms):
            return sum([self.set(items[at], items[at + 1], limits) for at in range(0, len(items), 2)])
        added = self.value.set_all(items, limits)
        self._reindex()
        return added

    def update(self, field: bytes, value: bytes, limits: Thresholds) -> bool:
        """Like `set`, but keeps the field's TTL."""
        return self.value.update(field, value, limits) if field in self else self.set(field, value, limits)

    def remove_in_order(self, fields: list[bytes]) -> int:
        """See `Hash.remove_in_order`. The caller must delete the key if the view is then empty."""
        count = self.value.remove_in_order(fields)
        self._reindex()
        return count

    def set_deadlines(self, fields: list[bytes], deadline_ms: int | None) -> None:
        """Give existing fields a future deadline (Unix ms), or clear their TTLs."""
        self.value.set_deadlines(fields, deadline_ms)
        index = self._context.db.field_deadlines
        index.added_work += len(fields) + (0 if self._key in index else HASH_COST)
        self._reindex()

    def remove_expired(self, limit: int) -> int:
        """Remove up to `limit` expired fields, and return the count."""
        by_position = self._context.level >= EXPIRY_BY_POSITION
        fields = self.value.expired_fields(self.now_ms, limit, by_position=by_position)
        if count := self.value.remove_in_order(fields):
            self._on_expired(fields, count)
            self._reindex()
        return count

    def _remove_if_expired(self, field: bytes) -> None:
        if field not in self and field in self.value:
            self._on_expired([field], self.value.remove_in_order([field]))

    def _on_expired(self, fields: list[bytes], count: int) -> None:
        context = self._context
        context.db.expired_fields += count
        if context.effects is not None:
            context.add_effect(b"HDEL", self._key, *fields)
        if context.call is not None and not self._has_emitted:
            self._has_emitted = True
            context.call.events.append(Event("h", b"hexpired", context.database, self._key))

    def _reindex(self) -> None:
        self._context.db.field_deadlines.set(self._key, self.value.ttls.summary())


def find_hash(context: Context, key: bytes) -> AnyHash | None:
    """The hash at `key`, or None if it is missing or all its fields have expired. Read-only. Raises WRONGTYPE."""
    value = context.db.get(key, context.now_ms)
    if value is None or type(value) is Hash:
        return value
    if isinstance(value, Hash):
        return visible(value, context.now_ms)
    raise CommandError(errors.WRONG_TYPE)


def writable_hash(context: Context, key: bytes, found: AnyHash | None) -> Hash | HashEditor:
    """Prepare the result of `find_hash` for modification, or store an empty hash if it was None."""
    if isinstance(found, Hash):
        context.db.begin_change(key, found)
        return found
    if found is None:
        context.db.delete_if_expired(key, context.now_ms)
        context.db.put(key, created := Hash())
        return created
    context.db.begin_change(key, found.value)
    editor = HashEditor(context, key, found.value)
    editor.remove_expired(RECLAIMED_PER_WRITE)
    return editor


def writable_ttl_hash(context: Context, key: bytes, found: AnyHash | None) -> HashEditor:
    """Like `writable_hash`, for setting field deadlines. The entry must have feature level 22."""
    value = writable_hash(context, key, found)
    return HashEditor(context, key, change_tracking.enable_ttls(value)) if isinstance(value, Hash) else value
