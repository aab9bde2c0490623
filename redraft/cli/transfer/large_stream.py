"""Converts a stream that is read in parts to commands.

Only RESTORE can set consumer times and the idempotency records of deleted entries. So the stream is first restored
without entries, and then filled. Meanwhile its entries and pending entries wait in a temporary file.
"""

from __future__ import annotations

import marshal
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from heapq import merge
from itertools import chain, groupby, islice, starmap
from operator import attrgetter, itemgetter
from os import SEEK_END
from tempfile import SpooledTemporaryFile
from typing import IO, Any

from redraft.errors import UserError
from redraft.rdb import payload
from redraft.rdb.contents import Content, StreamContent, StreamGroup, StreamPending
from redraft.values.stream_node import format_id

Command = tuple[bytes, ...]

SPOOL_BYTES = 64 << 20
"""Entries beyond this size wait on disk."""
MAX_RESTORED_PENDING = 10_000
"""RESTORE carries this many pending entries of a stream. XCLAIM adds the rest, so that no command blocks the node."""
MAX_CLAIMED_IDS = 1000
"""One XCLAIM or XDEL names at most this many entries."""
CHUNK_BYTES = 8 << 10
PLACEHOLDER = (b"", b"")

_row_of = attrgetter("number", "consumer", "delivered_ms", "deliveries")


class _Spooled:
    """A list of rows, in a file that it shares with others."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._extents: list[tuple[int, int]] = []

    def extend(self, rows: list[Any]) -> None:
        self._extents.append((self._file.seek(0, SEEK_END), self._file.write(marshal.dumps(rows))))

    def runs(self) -> Iterator[list[Any]]:
        """The rows, as they were added."""
        for offset, size in self._extents:
            self._file.seek(offset)
            yield marshal.loads(self._file.read(size))


def stream_chunks(name: bytes, parts: Iterable[Content]) -> Iterator[list[Command]]:
    """The commands that create a stream, in chunks. Raises UserError, PayloadError."""
    try:
        with SpooledTemporaryFile(SPOOL_BYTES) as spool:
            yield from _chunks(name, parts, spool)
    except OSError as error:
        raise UserError(f"cannot buffer a stream: {error.strerror or error}; set TMPDIR") from error


def _chunks(name: bytes, parts: Iterable[Content], spool: IO[bytes]) -> Iterator[list[Command]]:
    nodes, stream = _Spooled(spool), StreamContent([], 0, 0, 0, [])
    earlier: defaultdict[bytes, _Spooled] = defaultdict(lambda: _Spooled(spool))
    for part in parts:
        assert isinstance(part, StreamContent)
        for group in stream.groups:  # those of the last part stay in memory
            earlier[group.name].extend(list(map(_row_of, group.pending)))
        for node in part.nodes:
            nodes.extend(node.entries)
        stream = part

    def pending_of(group: StreamGroup) -> Iterator[StreamPending]:
        spooled = starmap(StreamPending, chain.from_iterable(earlier[group.name].runs()))
        return iter(merge(spooled, group.pending, key=attrgetter("number")))

    limit = MAX_RESTORED_PENDING // max(1, len(stream.groups))
    groups = [replace(group, pending=list(islice(pending_of(group), limit))) for group in stream.groups]
    yield [(b"RESTORE", name, b"0", payload.dump(StreamContent([], 0, 0, 0, groups, stream.producers)), b"REPLACE")]
    claimed = [((each.number, None) for each in islice(pending_of(group), limit, None)) for group in stream.groups]
    removals = _Spooled(spool)
    yield from _additions(name, merge(chain.from_iterable(nodes.runs()), *claimed, key=itemgetter(0)), removals)
    for group in stream.groups:
        rest = islice(pending_of(group), limit, None)
        while some := list(islice(rest, MAX_CLAIMED_IDS)):
            yield from ([claim] for claim in _claims(name, replace(group, pending=some)))
    yield from removals.runs()
    max_deleted_id = min(stream.max_deleted_id, stream.last_id)  # XSETID rejects a higher one
    counters = b"ENTRIESADDED", b"%d" % stream.entries_added, b"MAXDELETEDID", format_id(max_deleted_id)
    yield [(b"XSETID", name, format_id(stream.last_id), *counters)]


def _additions(name: bytes, rows: Iterable[tuple[int, Any]], removals: _Spooled) -> Iterator[list[Command]]:
    """Add the first row of each id. XCLAIM ignores deleted entries, so a row without fields gets a placeholder, which
    `removals` deletes again. Leading ones are trimmed instead, since XDEL would raise the highest deleted id."""
    chunk: list[Command] = []
    deleted: list[bytes] = []
    length = size = trimmed = 0
    for number, alike in groupby(rows, itemgetter(0)):
        if (fields := next(alike)[1]) is not None:
            length += 1
        elif length:
            deleted.append(format_id(number))
        else:
            trimmed += 1
        chunk.append((b"XADD", name, format_id(number), *(fields or PLACEHOLDER)))
        if (size := size + sum(map(len, chunk[-1]))) >= CHUNK_BYTES:
            yield chunk
            chunk, size = [], 0
        if len(deleted) == MAX_CLAIMED_IDS:
            removals.extend([(b"XDEL", name, *deleted)])
            deleted = []
    if chunk:
        yield chunk
    if deleted:
        removals.extend([(b"XDEL", name, *deleted)])
    if trimmed:
        removals.extend([(b"XTRIM", name, b"MAXLEN", b"%d" % length)])


def _claims(name: bytes, group: StreamGroup) -> Iterator[Command]:
    alike: dict[tuple[bytes, int, int], list[bytes]] = {}
    for each in group.pending:
        alike.setdefault((each.consumer, each.delivered_ms, each.deliveries), []).append(format_id(each.number))
    for (consumer, delivered_ms, deliveries), numbers in alike.items():
        how = b"TIME", b"%d" % delivered_ms, b"RETRYCOUNT", b"%d" % deliveries, b"FORCE", b"JUSTID"
        yield b"XCLAIM", name, group.name, consumer, b"0", *numbers, *how
