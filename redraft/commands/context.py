"""The execution context of data commands: the keyspace, and the log entry's time and random seed.

Each replica runs a handler at a different moment and must get the same result, so handlers have no access to a clock or
to system randomness. `now_ms` is the timestamp that the leader put in the log entry, and `random` is seeded from the
entry. Reads use the shard's current time instead.

Rules for handlers:

* `argv[0]` is the command name. The arity has been checked, but not the keys.
* Raise CommandError (see `commands.errors`) *before* changing anything.
* Access keys through `string`, `get`, `mutable` and similar methods, which handle expiry and raise WRONGTYPE.
* `mutable` counts as a change of the key, for WATCH, events and replication. If a write may change nothing, look at the
  value with `collection`, and call `db.begin_change` only before a change. LREM in `lists.py` is an example.
* A logged call must keep its result forever. Guard a write's new option with `require_level`, and any other change in
  its effect with `level`.
* Return a reply value (see `resp.reply`), not encoded bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

from redraft.commands import errors
from redraft.commands.access_recorder import AccessRecorder
from redraft.commands.effect_buffer import EffectBuffer
from redraft.commands.events import Call
from redraft.commands.tally import Tally
from redraft.errors import CommandError
from redraft.keyspace.database import Database
from redraft.keyspace.key_cursors import KeyCursors
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.replication import ReplicationState, Role
from redraft.keyspace.waiters import Waiter
from redraft.levels import KEEPS_REDIS_7, NEWEST, REDIS_8_FORMATS, SHARED_WAITS
from redraft.redis_version import NEWEST_REDIS, RedisVersion
from redraft.resp.budget import TOO_LARGE, ReplyBudget
from redraft.resp.reply import NIL_ARRAY
from redraft.values.btree.paged import Paged
from redraft.values.paged.string import AnyString, PagedString
from redraft.values.value import AnyValue, StringValue, Value

STILL_WAITING: Any = object()
"""Returned by a retried blocking command that must keep waiting."""


class Context:
    """The state available to a data command's handler."""

    __slots__ = (
        "_entry_level",
        "_random",
        "accesses",
        "applies_effects",
        "apply_effects",
        "call",
        "clock_ms",
        "continues_in",
        "database",
        "db",
        "effects",
        "extends_replies",
        "has_redis_8_formats",
        "in_transaction",
        "key_cursors",
        "keyspace",
        "level",
        "now_ms",
        "on_replication_changed",
        "redis_version",
        "replies",
        "scripts",
        "seed",
        "served",
        "serving",
        "tally",
        "waiter_began_ms",
        "waiter_token",
        "writes",
    )

    def __init__(self, keyspace: Keyspace, *, writes: bool = True) -> None:
        self.keyspace = keyspace
        self.writes = writes
        """Whether this context applies logged writes, which every replica executes."""
        self.db: Database = keyspace.databases[0]
        """The selected database."""
        self.database = 0
        """The number of the selected database."""
        self.now_ms = 0
        """The replicated time that decides expiry: this entry's timestamp, or the last entry's for a read."""
        self.clock_ms = 0
        """The current time, for durations such as TTLs and idle times. It never decides expiry."""
        self.level = self._entry_level = NEWEST
        """The feature level whose semantics apply: the entry's for a write, and the newest for a read. Compare it only
        with levels that have their own entry format (`shard.entry`)."""
        self.seed = 0
        self._random: Random | None = None
        self.in_transaction = False
        """Whether blocking is disallowed. A blocking command then replies as if it had timed out."""
        self.continues_in = 0
        """The client's protocol if the running read may return `Unfinished` (`commands.unfinished`), otherwise 0."""
        self.waiter_token: int | None = None
        """The token of the next command, if it blocks."""
        self.waiter_began_ms = 0
        """The original start time of a wait that is retried after a failover, otherwise 0."""
        self.serving: bytes | None = None
        """The key for which a blocked command is being retried. See `may_retry`."""
        self.replies = ReplyBudget()
        """This node's reply size limit. Replicated state must not depend on it."""
        self.extends_replies: Callable[[], bool] = lambda: True
        """Whether reads may return the fields that Redis 7.2 added to older replies."""
        self.has_redis_8_formats: Callable[[], bool] = lambda: True
        """Whether reads return the fields of Redis 8.6, in its order."""
        self.redis_version: Callable[[], RedisVersion] = lambda: NEWEST_REDIS
        """Returns the version that this node reports; only for reads. Replicated state must not depend on it."""
        self.scripts: Any = None
        """The node's runner for read-only scripts."""
        self.key_cursors: KeyCursors | None = None
        """This node's key-ordered scans; only reads have them."""
        self.accesses = AccessRecorder()
        """This replica's record of key accesses. Replicated state must not depend on it."""
        self.tally = Tally()
        """Where lookups are counted. A handler adds only those of keys that the call does not name."""
        self.call: Call | None = None
        """Lets the current command emit keyspace events beyond its declared ones. None if events are not needed."""
        self.served: list[tuple[int, Any]] = []
        """(token, reply) for each unblocked command, for the node to deliver."""
        self.on_replication_changed: Callable[[], None] = lambda: None
        self.effects: EffectBuffer | None = None
        """Set while committed writes are recorded for followers (`commands.effect_rules`)."""
        self.applies_effects = False
        self.apply_effects: Callable[[bytes, int], str] | None = None
        """Executes a source's effects, in the hidden databases from a number on unless that is 0. Returns their
        first error, if any."""

    def add_effect(self, *call: bytes, needs: int = 0) -> None:
        """Record a change of the selected database for followers. Does nothing while `effects` is None, so a caller
        checks that first only to avoid building the call."""
        if (effects := self.effects) is not None:
            (effects.calls if effects.database == self.database else effects.select(self.database)).append(call)
            effects.needs |= needs
            effects.is_verbatim = False

    @contextmanager
    def applying_effects(self) -> Iterator[None]:
        """In this block, commands come from a source cluster: nothing has expired, and no deadline is in the past."""
        saved = self.now_ms, self.in_transaction
        self.now_ms, self.in_transaction, self.applies_effects = 0, True, True
        try:
            yield
        finally:
            (self.now_ms, self.in_transaction), self.applies_effects = saved, False

    @property
    def is_read_only(self) -> bool:
        """Whether the cluster's role forbids all changes to keys, even their expiry."""
        return self.keyspace.library.replication.role is not Role.PRIMARY and not self.applies_effects

    def set_replication(self, state: ReplicationState) -> None:
        """Replace the shard's replication state."""
        self.keyspace.library.replication = state
        self.on_replication_changed()

    def begin(self, now_ms: int, seed: int, level: int = NEWEST) -> None:
        """Set the time, random seed and feature level for the next log entry or read."""
        self.level, self._entry_level = level % KEEPS_REDIS_7, level
        self.now_ms = self.clock_ms = now_ms
        self.seed = seed
        self._random = None
        self.waiter_token = None

    def require_level(self, level: int, feature: str) -> None:
        """Raise CommandError if a feature, such as `SET IFEQ`, is newer than the current entry."""
        if self.level < level:
            raise errors.newer_option(feature, level)

    def follows_redis_8(self) -> bool:
        """Whether to act like Redis 8 where it differs from 7.0. For a write, this depends only on the log entry."""
        return REDIS_8_FORMATS <= self._entry_level < KEEPS_REDIS_7 if self.writes else self.has_redis_8_formats()

    def emit(self, event: str, key: bytes) -> None:
        """Emit a keyspace event that the command does not declare, if events are needed."""
        if self.call is not None:
            self.call.emit(event, key)

    def begin_reads(self, random: Random) -> None:
        """Use the node's own random generator. This is safe for reads, which are not replicated."""
        self._random = random

    def select(self, database: int) -> None:
        """Select the database for subsequent commands."""
        self.database = database
        try:
            self.db = self.keyspace.databases[database]
        except KeyError:
            self.db = self.keyspace.database(database)

    @property
    def random(self) -> Random:
        """A deterministic random generator, seeded by the entry and consumed in log order."""
        if self._random is None:
            self._random = Random(self.seed)
        return self._random

    # Looking keys up.

    def get(self, key: bytes) -> AnyValue | None:
        """The value at `key`, of any type, or None if it is missing. Read-only."""
        return self.db.get(key, self.now_ms)

    def exists(self, key: bytes) -> bool:
        """Whether the key exists."""
        return self.db.exists(key, self.now_ms)

    def string(self, key: bytes) -> StringValue | None:
        """The string at `key`, or None if it is missing. Read-only. Raises WRONGTYPE."""
        value = self.db.get(key, self.now_ms)
        if value is None or type(value) is bytes or isinstance(value, (bytes, bytearray)):
            return value
        if isinstance(value, PagedString):
            return self.whole_string(value)
        raise CommandError(errors.WRONG_TYPE)

    def whole_string(self, value: AnyString) -> bytes:
        """A string in any form as `bytes`. See `require_room`."""
        self.require_room(value)
        return bytes(value)

    def string_parts(self, key: bytes) -> AnyString | None:
        """Like `string`, for a command that uses only parts of it, so that a paged one is not read whole."""
        value = self.db.get(key, self.now_ms)
        if value is None or isinstance(value, (bytes, bytearray, PagedString)):
            return value
        raise CommandError(errors.WRONG_TYPE)

    def string_parts_for_write(self, key: bytes) -> AnyString | None:
        """Like `string_for_write`, for a command that changes only parts of it."""
        if (value := self.string_parts(key)) is None:
            self.db.delete_if_expired(key, self.now_ms)
        return value

    def string_for_write(self, key: bytes, max_bytes: int = 0) -> StringValue | None:
        """Look up a string before writing it. An expired key is deleted first, so that the new value does not inherit
        its TTL. If the command rejects any string above `max_bytes`, a paged one is cut just above that. Raises
        WRONGTYPE."""
        value = self.db.get(key, self.now_ms)
        if type(value) is bytes or type(value) is bytearray:
            return value
        if isinstance(value, PagedString):
            return value[: max_bytes + 1] if max_bytes else self.whole_string(value)
        if value is not None:
            raise CommandError(errors.WRONG_TYPE)
        if self.db.expiry_index.floor_ms <= self.now_ms:
            self.db.delete_if_expired(key, self.now_ms)
        return None

    def collection[V: Value](self, key: bytes, cls: type[V]) -> V | None:
        """The collection at `key`, or None if it is missing. Read-only. Raises WRONGTYPE."""
        value = self.db.get(key, self.now_ms)
        if value is None or isinstance(value, cls):
            return value
        raise CommandError(errors.WRONG_TYPE)

    def require_bytes(self, size: int) -> None:
        """Raise CommandError if a read cannot hold this much of its paged values at once. A write is checked before it
        is logged instead (`commands.page_growth`)."""
        if not self.writes and self.replies.exceeds_limit(size):
            raise CommandError(TOO_LARGE)

    def require_room(self, value: object, members: int | None = None) -> None:
        """`require_bytes` for all of a value if it is paged, or for this many of its members."""
        if isinstance(value, Paged):
            self.require_bytes(value.plain_bytes(members))

    def require_room_for(self, values: Iterable[object]) -> None:
        """Like `require_room`, for several whole values."""
        self.require_bytes(sum([value.plain_bytes() for value in values if isinstance(value, Paged)]))

    def mutable[V: Value](self, key: bytes, cls: type[V], *, notify: bool = True) -> V | None:
        """The collection at `key` for in-place modification, or None if it is missing. Raises WRONGTYPE before any
        change. The caller must delete the key if it empties the collection."""
        value = self.db.get(key, self.now_ms)
        if value is None:
            self.db.delete_if_expired(key, self.now_ms)
            return None
        if not isinstance(value, cls):
            raise CommandError(errors.WRONG_TYPE)
        self.db.begin_change(key, value, notify)
        return value

    def modify_or_create[V: Value](self, key: bytes, found: V | None, cls: type[V]) -> V:
        """Prepare the result of `collection` for in-place modification, or store an empty `cls` if it was None."""
        if found is None:
            self.db.delete_if_expired(key, self.now_ms)
            self.db.put(key, found := cls())
        else:
            self.db.begin_change(key, found)
        return found

    def mutable_for_run[V: Value](self, argvs: list[list[bytes]], cls: type[V]) -> V | None:
        """Like `mutable`, for a run of calls on one key. Does nothing and returns None if the keys differ or the key
        does not hold a `cls`."""
        key = argvs[0][1]
        if argvs[-1][1] != key or [argv[1] for argv in argvs].count(key) < len(argvs):
            return None
        if not isinstance(self.db.get(key, self.now_ms), cls):
            return None
        self.db.changes += len(argvs) - 1
        return self.mutable(key, cls)

    # Blocking.

    def wait(
        self,
        keys: list[bytes],
        argv: list[bytes],
        type_name: bytes,
        timeout_ms: int,
        *,
        needs_key: bool = False,
        instead: Any = NIL_ARRAY,
    ) -> Any:
        """Block the current command until one of `keys` holds a `type_name`. The handler must return the result.

        The command is later retried as `argv`, with `serving` set to the key. If blocking is not allowed, the reply is
        `instead`.
        """
        if self.serving is not None:
            self.keyspace.waiters.is_lane_exhausted |= self.level >= SHARED_WAITS
            return STILL_WAITING
        token, self.waiter_token = self.waiter_token, None
        if token is None or self.in_transaction or token in self.keyspace.waiters.by_token:
            return instead
        began_ms = self.waiter_began_ms or self.now_ms
        waiter = Waiter(token, self.database, keys, argv, type_name, timeout_ms, needs_key, not self.writes, began_ms)
        self.keyspace.add_waiter(waiter)
        return waiter

    def may_retry(self, key: bytes) -> bool:
        """Whether the retry of a blocked command considers one of its keys. Redis 7.0 tries only the served key, and
        Redis 8 all of them. A key with placeholders is left to its own queue (`commands.reservations`)."""
        if key == self.serving or not self.follows_redis_8():
            return key == self.serving
        return (self.database, key) not in self.keyspace.waiters.placeholder_counts

    def delete(self, key: bytes) -> bool:
        """Delete a key and return whether it existed. An expired key is deleted but counts as missing."""
        return not self.db.delete_if_expired(key, self.now_ms) and self.db.delete(key)
