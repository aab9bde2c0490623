"""Schedules the flushes that the value cache needs, and measures how far they lag behind the writes.

Only flushed values can be unloaded. So once the cache is nearly full, shards flush before their unflushed values
displace the working set. Two figures are tracked:

* The *backlog* is the size of the log entries that are not in an image yet.
* The *surplus* is the size of the resident values beyond the budget. It also covers writes that are much larger than
  their entries. It excludes the largest growth by a single entry; otherwise each write to a value that is larger than
  the budget would cost a flush.

An indexed shard's flush also needs memory for each changed key, so their number is limited too (`keyspace.spill`).

A flush has a fixed cost, so small ones are rate-limited. `node.loop.write_stall` acts on the lag.
"""

from __future__ import annotations

from contextlib import suppress

from redraft.errors import DiskFullError
from redraft.keyspace.cache.value_cache import NO_LIMIT, ValueCache
from redraft.keyspace.keyspace import KeyIndexState
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.replica.flush.flusher import Flusher, Phase
from redraft.node.replica.flush.log_retention import MAX_UNFLUSHED_FACTOR
from redraft.shard.shard import Shard

SLACK_DIVISOR = 16
"""The *slack*, the surplus at which writes stall, is this fraction of the budget."""
MIN_SLACK_BYTES = 16 << 20
"""The slack of a small budget, unless `flush-log-bytes` or the capacity is small too."""
OVERFULL_FACTOR = 3
"""The surplus, in slacks, at which a replica stops applying entries."""
EARLY_DIVISOR = 4
"""A flush starts at this fraction of the backlog or surplus that would stall writes."""
DIRTY_KEYS_FACTOR = 2
"""Writes stall when this multiple of the keys for a flush is waiting."""
INDEXING_DIVISOR = 8
"""They stall at this fraction of that while keys that do not fit wait for a key index, so that it overtakes them."""
EXTRA_SLICES = 4
"""Additional time slices per tick for a flush that lags."""
REST_FACTOR, MIN_REST_FACTOR, REST_MS = 50, 4, 1000
"""Small flushes are `REST_FACTOR` times their duration apart, up to `REST_MS`, but at least `MIN_REST_FACTOR` times."""
MAX_REST_MS = 10_000
"""Limits that interval, since the last flush may have waited for a hung disk."""


class FlushPacer:
    """Requests flushes on behalf of one node's value cache."""

    def __init__(self, node: NodeConnections[ShardState], cache: ValueCache) -> None:
        self._settings = node.settings
        self._clock = node.clock
        self._cache = cache
        self._limits = node.clients.limits
        self._flushers: dict[Shard, Flusher] = {}
        self._wanted: dict[Shard, None] = {}
        self._rest_until_ms = 0
        self._ceiling_bytes = cache.limit_bytes
        """The budget. After that was lowered, it follows the resident values down, since they need no flush."""
        self._over_bytes = self._step_bytes = 0
        """The resident bytes above the ceiling, and their largest increase between two measurements."""
        self._unflushed: dict[Shard, None] = {}
        """The shards that may have applied entries beyond their image."""
        self.paused: dict[Shard, None] = {}
        """The shards that stopped applying entries and have not caught up since."""

    def add(self, shard: Shard, flusher: Flusher) -> None:
        """Register a shard."""
        self._flushers[shard] = flusher
        shard.after_entry = self._after_entry

    def request(self, shard: Shard) -> None:
        """Flush a shard when the rate limit allows, because the cache wants to unload its values."""
        self._wanted[shard] = None

    def _after_entry(self, shard: Shard) -> bool:
        self._unflushed[shard] = None
        # A ready leader's reads must see all that it has committed.
        if self._cache.recency is not None and self.is_overfull() and not shard.has_applied_earlier_terms():
            shard.raft.pause_apply(shard.applied.index)
            self.paused[shard] = None
            return True
        return False

    def is_overfull(self) -> bool:
        """Whether values have kept growing well beyond the point at which writes stall."""
        surplus = self._surplus_bytes()
        return surplus > 0 and surplus > OVERFULL_FACTOR * self._slack_bytes() and self._can_shrink()

    def step(self) -> bool:
        """Start and advance flushes, after the cache was trimmed. Returns whether writes must wait for them."""
        cache = self._cache
        limit = cache.limit_bytes
        surplus = self._surplus_bytes()
        if self._wanted and self._clock.monotonic_ns() // 1_000_000 >= self._rest_until_ms:
            self._flush_wanted()
        if cache.keys.max_dirty_keys < NO_LIMIT and self._flush_excess_keys():
            return True
        if cache.resident_bytes < limit - limit // 8 or not self._can_shrink():
            return False
        slack = self._slack_bytes()
        max_backlog = max(slack, min(limit // 2, MAX_UNFLUSHED_FACTOR * self._settings.flush_log_bytes))
        waiting = sum([shard.logged_bytes_since_flush for shard in self._unflushed])
        backlog = waiting + sum([shard.flushing_bytes for shard in self._unflushed if shard.flush is not None])
        lag = max(backlog / max_backlog, surplus / slack)
        if lag * EARLY_DIVISOR >= 1:
            self._flush_early(is_lagging=2 * lag >= 1, is_backlog_due=waiting * EARLY_DIVISOR >= max_backlog)
        return lag > 1

    def _flush_excess_keys(self) -> bool:
        """Request a flush if the changed keys far exceed the number at which one is due. Returns whether they do."""
        totals = self._cache.keys
        max_keys = DIRTY_KEYS_FACTOR * totals.max_dirty_keys * len(self._flushers)
        if not self._can_shrink():
            return False
        shards = [shard for shard in self._unflushed if shard.keyspace.key_index_state is not KeyIndexState.NONE]
        if not totals.fits and any(shard.keyspace.key_index_state is KeyIndexState.BUILDING for shard in shards):
            max_keys //= INDEXING_DIVISOR
        if sum([shard.keyspace.dirty_keys() for shard in shards]) <= max_keys:
            return False
        self._flushers[max(shards, key=lambda shard: shard.keyspace.dirty_keys())].request_unless_running()
        return True

    def _flush_early(self, *, is_lagging: bool, is_backlog_due: bool) -> None:
        flushers = self._flushers
        running = [flushers[shard] for shard in self._unflushed if flushers[shard].in_progress]
        if is_backlog_due and self._unflushed:
            flushers[max(self._unflushed, key=lambda shard: shard.logged_bytes_since_flush)].request_unless_running()
        elif not running and not self._cache.has_work():  # the log does not show which shard has grown
            for shard in self._unflushed:
                flushers[shard].request_unless_running()
        writing = [flusher for flusher in running if flusher.phase is Phase.WRITING]
        for _ in range(EXTRA_SLICES if is_lagging and writing else 0):
            writing[0].step()

    def _flush_wanted(self) -> None:
        flushers = [self._flushers[shard] for shard in self._wanted]
        self._wanted = {}
        for flusher in flushers:
            flusher.request_unless_running()
        took_ms = sum([flusher.last_duration_ms for flusher in flushers])
        rest_ms = max(MIN_REST_FACTOR * took_ms, min(REST_FACTOR * took_ms, REST_MS))
        self._rest_until_ms = self._clock.monotonic_ns() // 1_000_000 + min(rest_ms, MAX_REST_MS)

    def flush_during_replay(self) -> bool:
        """If the replay at startup is paused, flush in this thread and unload the surplus. Returns whether the replay
        can continue. Raises StorageError."""
        paused = self.paused
        self.paused = {}
        if paused:
            for shard in self._unflushed:
                with suppress(DiskFullError):
                    self._flushers[shard].run_to_end()
            self._cache.trim()
            while self._surplus_bytes() > -self._step_bytes and self._cache.has_work():
                self._cache.trim()
        for shard in paused:
            shard.raft.resume_apply()
        return bool(paused)

    def _surplus_bytes(self) -> int:
        resident = self._cache.resident_bytes
        limit = self._cache.limit_bytes
        if resident <= limit:
            self._ceiling_bytes = limit
            self._over_bytes = 0
            self._step_bytes = 0
            return 0
        self._ceiling_bytes = max(limit, min(self._ceiling_bytes, resident))
        over = resident - self._ceiling_bytes
        self._over_bytes, self._step_bytes = over, min(over, max(self._step_bytes, over - self._over_bytes))
        return over - self._step_bytes

    def _slack_bytes(self) -> int:
        minimum = min(MIN_SLACK_BYTES, self._settings.flush_log_bytes // 4, self._limits.capacity_bytes() // 32)
        return max(1, minimum, self._cache.limit_bytes // SLACK_DIVISOR)

    def _can_shrink(self) -> bool:
        """Whether flushing or unloading can make progress. Nothing may wait otherwise."""
        self._unflushed = {
            shard_ctx: None
            for shard_ctx in self._unflushed
            if shard_ctx.applied.index != shard_ctx.flushed and not shard_ctx.raft.is_halted
        }
        if any(self._flushers[shard_ctx].failures for shard_ctx in self._unflushed):
            return False  # the deletions that free disk space must not wait
        return bool(self._unflushed) or self._cache.has_work()
