"""Keeps an index in step with the keys.

A write only marks its key `stale`, and `catch_up` reindexes such keys. A new index first marks all keys with its
prefixes. Expired keys, those of hidden slots and those with an invalid value are in the segments too, and a snapshot
leaves them out.

Invariant: a key that is neither stale nor ahead of the scan is indexed with its current value, in exactly one segment
or in the draft.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import filterfalse, islice, takewhile
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
from sortedcontainers import SortedList
from xxhash import xxh3_64_intdigest

from redraft.features.search.engine.conditions import maybe_condition
from redraft.features.search.engine.documents import InvalidDocumentError, maybe_source
from redraft.features.search.engine.index.columns import LARGE_BYTES
from redraft.features.search.engine.index.layouts import FINGERPRINT, layouts_of
from redraft.features.search.engine.index.old_values import OldValues
from redraft.features.search.engine.index.segments import (
    MERGED_SEGMENTS,
    Draft,
    IndexSegment,
    choose_merge,
    combine,
    fullness,
    is_sparse,
)
from redraft.features.search.engine.schema import schema_of
from redraft.features.search.engine.work import STEP_WORK, Work, finish
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import NEVER_MS
from redraft.keyspace.indexes import Definition
from redraft.keyspace.keyspace import Keyspace

DOCUMENT_BYTES = 70
SCANNED_KEYS = 128
SORTED_KEYS = 512
"""The keys that a step of the scan moves into the database's sorted index, until that is cheap to read."""
PARTITIONS = 64
"""The table of keys has this many parts, so that none takes long to grow."""
TINY, SMALL = 1 / 2048, 1 / 128
"""A new segment includes a last one of the first `fullness`, or up to the second if that is not much larger."""
MAX_DEFERRED_BYTES = 128 << 10
"""A draft with more deferred text is sealed once the segments need no other work, so that no search has to."""

_NUMBER = attrgetter("number")
_encode = msgspec.msgpack.Encoder(enc_hook=lambda vector: vector.tobytes()).encode


class Backlog(NamedTuple):
    """How an index's sealed segments differ from the database."""

    keys: list[bytes]
    """Includes all of their documents that are outdated."""
    is_complete: bool
    """Whether it also includes all that they lack."""
    expired_by_ms: int
    """No hash field with a later deadline was left out as expired."""


class Index:
    """Implements `keyspace.indexes.Contents`."""

    def __init__(self, definition: Definition, database: Database) -> None:
        self.database, self.definition, self.prefixes = database, definition, definition.prefixes
        self.schema = schema_of(definition)
        self.layouts = layouts_of(self.schema)
        self._condition = maybe_condition(self.schema)
        self._identifiers = [each.identifier for each in self.schema.fields]
        """All that it reads from a document."""
        self._identifiers += self._condition.identifiers.values() if self._condition else ()
        self._identifiers += () if self.schema.score_field is None else [self.schema.score_field]
        self.segments: list[IndexSegment] = []
        """Oldest first."""
        self.size = 0
        """The number of indexed keys."""
        self.stale: dict[bytes, None] = {}
        """Ordered, so that a simulation builds the same segments in every process."""
        self.stale_hidden: dict[bytes, None] = {}
        self.old_values = OldValues(database)
        self.is_built = False
        """Whether it has ever caught up."""
        self.is_dropped = False
        self.lacks_memory = False
        """Whether building it is suspended."""
        self.is_awaited = False
        """Whether the last search found it too far behind, and may still be waiting."""
        self.time_ms = 0
        """Hashes are indexed without the fields that have expired by this time, which is that of the last search."""
        self.reindexed = 0
        """How many stale keys it has read."""
        self.answers: dict[object, bytes] = {}
        """Recent results, until the contents change. A script's search repeats its steps."""
        self._draft, self._draft_number = Draft(self.layouts), 1
        self._drafts_of: list[dict[bytes, int]] = [{} for _ in range(PARTITIONS)]
        """For each indexed key, the number of the draft that it was added to."""
        self._outdated: set[bytes] = set()
        """The stale keys whose old values are still indexed."""
        self._periods = _Periods()
        self._unscanned = definition.distinct_prefixes()
        self._scanned_to: bytes | None = None
        self._unsealed: list[IndexSegment] = []
        self._merging: IndexSegment | None = None
        self._merged: dict[IndexSegment, int] = {}
        """The segments that it will replace, with the versions that it is built from."""
        self._may_merge = False
        self._stored = self._stored_bytes = 0
        """The documents and bytes of all segments, including deleted ones."""
        self._lead = 0.0
        """How much more work `step` has spent on stale keys than on segments, while both had some."""

    def memory_bytes(self) -> int:
        """Estimated memory usage, without outdated documents: an evicted key must count as freed at once."""
        return (self.size - len(self._outdated)) * self._document_bytes()

    def share_bytes(self, key: bytes) -> int:
        """The part of `memory_bytes` that deleting a key frees."""
        return self._document_bytes() if key in self and key not in self._outdated else 0

    def _document_bytes(self) -> int:
        return DOCUMENT_BYTES + (self._stored_bytes + self._draft.size_bytes) // (self._stored + self._draft.size or 1)

    def drop(self) -> list[object]:
        """End its snapshots, and return the large containers for lazy freeing."""
        self.is_dropped, self._merging, self._merged, self._unsealed = True, None, {}, []
        return [*self._drafts_of, self.stale, self.stale_hidden, self._outdated, _Discarded(self.segments)]

    def precedes(self, definition: Definition) -> bool:
        """Whether it is built, and FT.ALTER turns its definition into this one."""
        if not self.is_built or definition.prefixes != self.prefixes:
            return False
        added = (later := schema_of(definition)).fields[len(self.schema.fields) :]
        return bool(added) and self.schema.extended(added) == later

    def __contains__(self, key: bytes) -> bool:
        return key in self._drafts_of[hash(key) % PARTITIONS]

    # Saving and restoring.

    def seal(self) -> None:
        """Put all indexed documents into sealed segments, at once."""
        self.close_draft()
        for each in self.segments:
            finish(each.seal())

    def backlog(self) -> Backlog:
        """What `adopt` needs besides the sealed segments."""
        is_complete = self.is_built and all(each.is_sealed for each in self.segments)
        keys = [*self.stale, *self.stale_hidden, *self._draft.positions] if is_complete else [*self._outdated]
        return Backlog(keys, is_complete, self._periods.last_start_ms())

    def adopt(self, segments: list[IndexSegment], backlog: Backlog) -> None:
        """Fill a new index with segments that are numbered from 1, at once."""
        drafts_of = self._drafts_of
        for segment in segments:
            for key in filterfalse({*segment.deleted}.__contains__, segment.table.keys):
                drafts_of[hash(key) % PARTITIONS][key] = segment.number
        self.segments, self._draft_number, self.size = segments, 1 + len(segments), sum(map(len, drafts_of))
        self._on_segments_changed()
        for key in backlog.keys:
            self.mark(key)
        if backlog.is_complete:
            self.is_built, self._unscanned = True, []
        self.time_ms = backlog.expired_by_ms
        for key, first_ms in dict(self.database.field_deadlines.firsts).items():
            if not key.startswith(self.prefixes):
                continue
            if first_ms <= self.time_ms:
                self.mark(key)
            else:
                self._periods.add(key, [first_ms], self.time_ms)

    # Following the keys.

    def mark(self, key: bytes, *, is_hidden: bool = False) -> None:
        """Make a key stale, before it changes."""
        (self.stale_hidden if is_hidden else self.stale)[key] = None
        if key in self._drafts_of[hash(key) % PARTITIONS]:
            self._outdated.add(key)
            if self.old_values.readers:
                self.old_values.save(key)

    @property
    def is_behind(self) -> bool:
        return bool(self.stale or not self.is_built or self._periods.not_covering(self.time_ms, 1))

    def catch_up(self, max_keys: int, work: Work | None = None) -> bool:
        """Index up to about `max_keys` keys, and return whether none is left. Raises ColdReadError, or CommandError if
        `work` runs out."""
        while max_keys > 0 and self.is_behind:
            before, units = self.reindexed, self._follow(work)
            max_keys -= self.reindexed - before or int(units) // 32
        return not self.is_behind

    def _follow(self, limit: Work | None = None) -> float:
        """Take one step toward the current keys, and return its work."""
        for key in () if self.stale else self._periods.not_covering(self.time_ms, SCANNED_KEYS):
            self.mark(key)
        stale = self.stale if self.stale or not self.is_built else self.stale_hidden
        work = self._reindex_some(stale, limit) if stale else self._scan() if self._unscanned else 0
        if not (self.stale or self._unscanned):
            self.stale.clear()  # it does not shrink otherwise
            if not self.stale_hidden:
                self.stale_hidden.clear()
                self._outdated.clear()
            if not self.is_built:
                self.close_draft()
            self.is_built, self.lacks_memory = True, False
        return work

    def _scan(self) -> float:
        """Mark the next keys stale, unless they are indexed."""
        prefix = self._unscanned[-1]
        if self.database.prepare_order(SORTED_KEYS):
            return SORTED_KEYS / 2
        following = self.database.keys_from(
            prefix if self._scanned_to is None else self._scanned_to, after=self._scanned_to is not None
        )
        keys = list(takewhile(lambda key: key.startswith(prefix), islice(following, SCANNED_KEYS)))
        self.stale |= dict.fromkeys(filterfalse(self.__contains__, keys))
        self._scanned_to = keys[-1] if len(keys) == SCANNED_KEYS else None
        if self._scanned_to is None:
            self._unscanned.pop()
        return 10 + len(keys) / 4

    def _reindex_some(self, stale: dict[bytes, None], limit: Work | None) -> float:
        keys, documents, large, work = list[bytes](), list[list[list[Any]]](), list[int](), 0.0
        self.answers.clear()
        try:
            while stale and work < 4 * STEP_WORK:
                values = self._maybe_values(key := stale.popitem()[0])
                fingerprint = xxh3_64_intdigest(encoded := _encode(values))
                filtering = self._condition.work.take() if self._condition else 0
                work += (units := 5 + len(self.layouts) + len(encoded) / 25 + filtering)
                if limit is not None:
                    stale[key] = None  # in case the work runs out
                    limit.charge(3 * units)  # sealing takes the rest
                    del stale[key]
                self.reindexed += 1
                self._outdated.discard(key)
                drafts = self._drafts_of[hash(key) % PARTITIONS]
                if (key not in drafts or self._delete_if_changed(key, drafts, fingerprint)) and values is not None:
                    drafts[key] = self._draft_number
                    values.append([fingerprint])
                    if len(encoded) > LARGE_BYTES:
                        large.append(len(keys))
                    keys.append(key)
                    documents.append(values)
        finally:
            if keys:
                self.size += len(keys)
                self._draft.extend(keys, documents, large)
        # A search has to wait until the draft is sealed, so only a build makes it large, which saves a merge.
        if self._draft.fullness() * (MERGED_SEGMENTS if self.is_built else 1) >= 0.98:
            self.close_draft()
        return work

    def _maybe_values(self, key: bytes) -> list[list[Any]] | None:
        """A key's lists of values for the `layouts`, except its fingerprint. Raises ColdReadError."""
        database, schema, failure = self.database, self.schema, ""
        if key in self._periods.by_key:
            self._periods.remove(key)
        deadline_ms = database.deadline(key) if database.deadlines.size else None
        try:
            if (source := maybe_source(database, key, schema, self.time_ms)) is None:
                return None
            if database.field_deadlines.size:
                self._periods.add(key, source.deadlines(self._identifiers), self.time_ms)
                if (end_ms := database.field_deadlines.ends.get(key)) is not None:
                    deadline_ms = end_ms if deadline_ms is None else min(end_ms, deadline_ms)
            if self._condition and not self._condition.holds(key, source):
                return None
            values = source.field_values(schema)
            scores = [] if schema.score_field is None else [[source.score(schema.score_field, schema.score)]]
        except InvalidDocumentError as error:
            failure = str(error)
        except ColdReadError as error:
            if not error.is_lost:
                self.stale[key] = None
                raise
            failure = "its value was lost to disk corruption"
        deadline = [] if deadline_ms is None else [deadline_ms]
        if failure or source is None:
            scores = [] if schema.score_field is None else [[schema.score]]
            return [*[[] for _ in schema.fields], deadline, [failure.encode()], [], *scores]
        return [*values, deadline, [], [*source.irregular], *scores]

    def _delete_if_changed(self, key: bytes, drafts: dict[bytes, int], fingerprint: int) -> bool:
        if (position := self._draft.positions.get(key)) is not None:
            if self._draft.columns[FINGERPRINT].values[position] == fingerprint:
                return False
            self._draft.delete(key)
        else:
            segment = self.segments[bisect_left(self.segments, drafts[key], key=_NUMBER)]
            if segment.maybe_fingerprint(key) == fingerprint:
                return False
            segment.deleted.append(key)
            self._may_merge |= is_sparse(segment)
        del drafts[key]
        if not drafts:
            drafts.clear()  # a dict does not shrink otherwise
        self.size -= 1
        return True

    # Maintaining the segments.

    def close_draft(self) -> None:
        """Make the draft a segment. It includes the last ones if they are small, so that alternating writes and
        searches leave few."""
        if not (draft := self._draft).size:
            return
        self._draft, segments, included = Draft(self.layouts), self.segments, list[IndexSegment]()
        if not draft.positions:
            return
        total = fullness(draft.size, draft.size_bytes)
        while segments and (last := segments[-1]).is_sealed and last not in self._merged:
            if (size := fullness(last.live_count, last.live_bytes)) > max(TINY, min(SMALL, 2 * total)) or total > SMALL:
                break
            included.append(segments.pop())
            total += size
        segments.append(combine(self.layouts, self._draft_number, included, draft))
        self._unsealed = [each for each in (*self._unsealed, segments[-1]) if not each.is_sealed]
        self._draft_number += 1
        self._on_segments_changed()

    def _on_segments_changed(self) -> None:
        self._stored = sum([each.size for each in self.segments])
        self._stored_bytes = sum([each.size_bytes for each in self.segments])
        self._may_merge = True

    @property
    def needs_maintenance(self) -> bool:
        has_deferred = self._draft.deferred_bytes > MAX_DEFERRED_BYTES and not self.stale and self.is_built
        return has_deferred or bool(self._unsealed or self._merging or self._may_merge or self.old_values.released)

    @property
    def has_work(self) -> bool:
        return self.needs_maintenance or self._may_follow()

    def _may_follow(self) -> bool:
        return (self.is_behind or bool(self.stale_hidden)) and not self.lacks_memory

    @property
    def is_idle(self) -> bool:
        """Whether only a write or a new search can give it work."""
        return not (self.is_behind or self.stale_hidden or self.needs_maintenance or self.old_values.readers)

    def step(self) -> float:
        """Do a step of background work, and return its size. Stale keys and the segments get equal shares. Raises
        ColdReadError."""
        may_follow = self._may_follow()
        if not (may_follow and self.needs_maintenance):
            return self._follow() if may_follow else self._maintain()
        work = self._follow() if self._lead <= 0 and len(self._unsealed) < 3 else -self._maintain()
        self._lead = max(self._lead + min(work, 10 * STEP_WORK), -STEP_WORK)  # more is mostly deferred
        return abs(work)

    def keep_pace(self, keys: int) -> None:
        """Index this many stale keys, with a share of the segments' work that doubles with each unsealed one. Raises
        ColdReadError."""
        goal = self.reindexed + keys
        while self.reindexed < goal and self.stale and not self.lacks_memory:
            share = min(self._follow(), 10 * STEP_WORK)
            while share > 0 and self.needs_maintenance:
                share -= self._maintain() / (1 << min(60, max(0, len(self._unsealed) - 2)))

    def _maintain(self) -> float:
        if self.old_values.released:
            self.old_values.prune(64)
            return STEP_WORK
        if self._merging is not None:
            if (work := next(self._merging.seal(), None)) is not None:
                return work
            self._finish_merge(self._merging)
        elif self._may_merge:
            self._merged = {each: len(each.deleted) for each in choose_merge(self.segments)}
            self._may_merge, chosen = False, [*self._merged]
            self._merging = combine(self.layouts, chosen[-1].number, chosen, None) if chosen else None
        elif self._unsealed:
            if (work := next(self._unsealed[0].seal(), None)) is not None:
                return work
            del self._unsealed[0]
            self._on_segments_changed()
        elif self.needs_maintenance:
            self.close_draft()
        return 10 + 3 * len(self.segments)

    def _finish_merge(self, result: IndexSegment) -> None:
        for segment, version in self._merged.items():
            result.deleted += segment.deleted[version:]
        first = self.segments.index(next(iter(self._merged)))
        self.segments[first : first + len(self._merged)] = [result] if result.live_count else []
        self.database.lazy_free.retire_database([], _Discarded([*self._merged]))
        self._merging, self._merged = None, {}
        self._on_segments_changed()


class _Discarded:
    """Segments for lazy freeing. Snapshots may still use them, so they are only dropped, one at a time."""

    def __init__(self, segments: list[IndexSegment]) -> None:
        self._segments = segments

    def __len__(self) -> int:
        return sum([1 + each.size for each in self._segments])

    def release(self, count: int) -> int:
        return 1 + self._segments.pop().size


class _Periods:
    """For each hash with a TTL on an indexed field, the period in which it has the fields that it was indexed with."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, tuple[int, int]] = {}
        self._starts: SortedList[tuple[int, bytes]] = SortedList()
        self._ends: SortedList[tuple[int, bytes]] = SortedList()

    def add(self, key: bytes, deadlines: list[int], now_ms: int) -> None:
        if deadlines:
            start = max([each for each in deadlines if each <= now_ms], default=0)
            self.by_key[key] = start, (end := min([each for each in deadlines if each > now_ms], default=NEVER_MS))
            self._starts.add((start, key))
            self._ends.add((end, key))

    def remove(self, key: bytes) -> None:
        start, end = self.by_key.pop(key)
        self._starts.remove((start, key))
        self._ends.remove((end, key))

    def last_start_ms(self) -> int:
        return self._starts[-1][0] if self._starts else 0

    def not_covering(self, now_ms: int, count: int) -> list[bytes]:
        """Some keys whose period excludes a time. An earlier search may have had a later one."""
        if not self.by_key:
            return []
        ended = [key for end, key in self._ends[:count] if end <= now_ms]
        return ended or [key for start, key in self._starts[-count:] if start > now_ms]


def index_of(keyspace: Keyspace, definition: Definition) -> Index:
    """The contents of an index on database 0, which are empty at the first call."""
    definition = definition.without_aliases()
    index = keyspace.indexes.contents.get((definition, keyspace.databases[0]))
    if not isinstance(index, Index):
        keyspace.add_index_contents(index := Index(definition, keyspace.databases[0]))
    keyspace.indexes.activate(index)
    return index


def active_indexes(keyspace: Keyspace) -> list[Index]:
    """The contents that may have work, including new ones, and those from before an FT.ALTER while they are in use."""
    indexes, definitions, database = keyspace.indexes, keyspace.library.indexes, keyspace.databases[0]
    if not indexes.has_all(definitions, database):
        for each in definitions.values():
            if (each.without_aliases(), database) not in indexes.contents:
                index_of(keyspace, each)
        keyspace.prune_indexes()
    elif indexes.is_altering:
        keyspace.prune_indexes()
    return [each for each in indexes.active if isinstance(each, Index)]
