"""The replies to recent requests of other nodes, for senders that have missed them (docs/design/exactly-once.md).

A session sends a request only when it has the outcome of the previous one, so a record replaces its predecessor and
needs no acknowledgement. Replicas may differ, since reads and reply limits do, but each keeps this invariant: a request
that an applied entry has executed is either recorded, waiting, or reported as forgotten.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable

import msgspec

MAX_RECORD_BYTES = 4 << 20
MAX_BYTES = 16 << 20
MAX_RECORDS = 10_000
MAX_AGE_MS = 30_000
MAX_SENDERS = 1024

Position = tuple[int, int]
"""A term and a log index."""


class RequestId(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Identifies one transmission of a request. A retry has a new number."""

    sender: int
    """Random, and different after a restart."""
    session: int
    number: int
    """Increases with each of the sender's requests to a shard."""


class Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The replies to the leading calls of a request. The other calls have had no effect."""

    request: RequestId
    count: int = 0
    replies: bytes | None = b""
    """The encoded replies of those calls; empty if none ran. None means that the outcome is unknown: the replies were
    not kept, or an inquiry timed out."""
    position: Position = (0, 0)
    time_ms: int = 0
    began_ms: int = 0
    """When a blocking command began to wait."""


class RecordedWait(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request that is blocked on keys."""

    request: RequestId
    protocol: int
    began_ms: int


class ReplySnapshot(msgspec.Struct, frozen=True, array_like=True):
    """A `ReplyCache` in an image."""

    records: list[Record] = []
    waits: dict[int, RecordedWait] = {}
    forgotten: dict[int, tuple[int, Position]] = {}
    horizon: Position = (0, 0)


NO_REPLIES = ReplySnapshot()


class ReplyCache:
    """One replica's records. The oldest are dropped first."""

    def __init__(self, snapshot: ReplySnapshot = NO_REPLIES) -> None:
        self.by_session = OrderedDict(((each.request.sender, each.request.session), each) for each in snapshot.records)
        self.size_bytes = sum([len(each.replies or b"") for each in snapshot.records])
        self.waits = dict(snapshot.waits)
        """By wait token."""
        self._forgotten = dict(snapshot.forgotten)
        """By sender, the highest number and the last position among its dropped records."""
        self._horizon = snapshot.horizon
        """The last position of a dropped record whose sender was dropped too."""
        self.deferred: Callable[[], Iterable[Record]] | None = None
        """Produces the records of the latest entries. Most are replaced before anyone needs them."""
        self.time_ms = 0

    def catch_up(self) -> None:
        """Add the deferred records."""
        if (deferred := self.deferred) is not None:
            self.deferred = None
            for record in deferred():
                self.add(record)
            self.trim(self.time_ms)

    def __len__(self) -> int:
        self.catch_up()
        return len(self.by_session)

    def snapshot(self) -> ReplySnapshot:
        """An immutable copy."""
        self.catch_up()
        return ReplySnapshot([*self.by_session.values()], dict(self.waits), dict(self._forgotten), self._horizon)

    def replies_before(self, request: RequestId, count: int) -> bytes | None:
        """The replies to a request's first `count` calls, if exactly those are recorded."""
        record = self.by_session.get((request.sender, request.session))
        return record.replies if record is not None and (record.request, record.count) == (request, count) else None

    def add(self, record: Record) -> None:
        """Store a record, unless its session has moved on."""
        key = record.request.sender, record.request.session
        if (earlier := self.by_session.get(key)) is not None:
            if earlier.request.number > record.request.number:
                return
            self.size_bytes -= len(self.by_session.pop(key).replies or b"")
        self.by_session[key] = record
        self.size_bytes += len(record.replies or b"")

    def trim(self, time_ms: int) -> None:
        """Enforce the limits."""
        records, self.time_ms = self.by_session, time_ms
        while records and (
            len(records) > MAX_RECORDS
            or self.size_bytes > MAX_BYTES
            or next(iter(records.values())).time_ms < time_ms - MAX_AGE_MS
        ):
            (sender, _), record = records.popitem(last=False)
            self.size_bytes -= len(record.replies or b"")
            number, _ = self._forgotten.pop(sender, (0, None))
            self._forgotten[sender] = max(number, record.request.number), record.position
            if len(self._forgotten) > MAX_SENDERS:
                self._horizon = self._forgotten.pop(next(iter(self._forgotten)))[1]

    def find(self, request: RequestId, sent_after: Position) -> Record:
        """What the applied entries have done for a request that is not waiting. Its entries follow `sent_after`."""
        self.catch_up()
        record = self.by_session.get((request.sender, request.session))
        if record is not None and record.request.number >= request.number:
            return record if record.request == request else Record(request, replies=None)
        is_forgotten = request.number <= self._forgotten.get(request.sender, (0,))[0] or sent_after < self._horizon
        return Record(request, replies=None if is_forgotten else b"")

    def check(self) -> None:
        """Assert the invariants."""
        assert self.size_bytes == sum([len(each.replies or b"") for each in self.by_session.values()]) <= MAX_BYTES
        assert len(self.by_session) <= MAX_RECORDS
        assert len(self._forgotten) <= MAX_SENDERS
