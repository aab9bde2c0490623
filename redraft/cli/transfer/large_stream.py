"""Converts a stream that is read in parts to commands.

Only RESTORE can set consumer times, and the pending entries and idempotency records of deleted entries. So the stream
is first restored without entries, and then filled. Meanwhile its entries and pending entries wait in a temporary file.
"""

from __future__ import annotations

import marshal
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from heapq import merge
from itertools import chain, islice, starmap
from operator import attrgetter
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
"""One XCLAIM names at most this many pending entries."""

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
    for entries in nodes.runs():
        yield [(b"XADD", name, format_id(number), *fields) for number, fields in entries]
    for group in stream.groups:
        rest = islice(pending_of(group), limit, None)
        while some := list(islice(rest, MAX_CLAIMED_IDS)):
            yield from ([claim] for claim in _claims(name, replace(group, pending=some)))
    max_deleted_id = min(stream.max_deleted_id, stream.last_id)  # XSETID rejects a higher one
    counters = b"ENTRIESADDED", b"%d" % stream.entries_added, b"MAXDELETEDID", format_id(max_deleted_id)
    yield [(b"XSETID", name, format_id(stream.last_id), *counters)]


def _claims(name: bytes, group: StreamGroup) -> Iterator[Command]:
    alike: dict[tuple[bytes, int, int], list[bytes]] = {}
    for each in group.pending:
        alike.setdefault((each.consumer, each.delivered_ms, each.deliveries), []).append(format_id(each.number))
    for (consumer, delivered_ms, deliveries), numbers in alike.items():
        how = b"TIME", b"%d" % delivered_ms, b"RETRYCOUNT", b"%d" % deliveries, b"FORCE", b"JUSTID"
        yield b"XCLAIM", name, group.name, consumer, b"0", *numbers, *how
