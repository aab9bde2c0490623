"""Converts a stream that is read in parts to commands.

Only RESTORE can set consumer times, and the pending entries and idempotency records of deleted entries. So the stream
is first restored without entries, and then filled. An RDB file has the entries first; they wait in a temporary file.
"""

from __future__ import annotations

import marshal
from collections.abc import Iterable, Iterator
from dataclasses import replace
from tempfile import SpooledTemporaryFile

from redraft.errors import UserError
from redraft.rdb import payload
from redraft.rdb.contents import Content, StreamContent, StreamGroup
from redraft.values.stream_node import format_id

Command = tuple[bytes, ...]

SPOOL_BYTES = 64 << 20
"""Entries beyond this size wait on disk."""
MAX_RESTORED_PENDING = 10_000
"""RESTORE carries this many pending entries of a stream. XCLAIM adds the rest, so that no command blocks the node."""
MAX_CLAIMED_IDS = 1000
"""One XCLAIM names at most this many pending entries."""


def stream_chunks(name: bytes, parts: Iterable[Content]) -> Iterator[list[Command]]:
    """The commands that create a stream, in chunks. Raises UserError, PayloadError."""
    try:
        with SpooledTemporaryFile(SPOOL_BYTES) as spool:
            sizes: list[int] = []
            for part in parts:
                assert isinstance(part, StreamContent)
                sizes += [spool.write(marshal.dumps(node.entries)) for node in part.nodes]
                stream = part
            limit = MAX_RESTORED_PENDING // max(1, len(stream.groups))
            groups = [replace(group, pending=group.pending[:limit]) for group in stream.groups]
            empty = StreamContent([], 0, 0, 0, groups, stream.producers)
            yield [(b"RESTORE", name, b"0", payload.dump(empty), b"REPLACE")]
            spool.seek(0)
            for size in sizes:
                entries = marshal.loads(spool.read(size))
                yield [(b"XADD", name, format_id(number), *fields) for number, fields in entries]
    except OSError as error:
        raise UserError(f"cannot buffer a stream: {error.strerror or error}; set TMPDIR") from error
    for group in stream.groups:
        yield from ([claim] for claim in _claims(name, replace(group, pending=group.pending[limit:])))
    max_deleted_id = min(stream.max_deleted_id, stream.last_id)  # XSETID rejects a higher one
    counters = b"ENTRIESADDED", b"%d" % stream.entries_added, b"MAXDELETEDID", format_id(max_deleted_id)
    yield [(b"XSETID", name, format_id(stream.last_id), *counters)]


def _claims(name: bytes, group: StreamGroup) -> Iterator[Command]:
    alike: dict[tuple[bytes, int, int], list[bytes]] = {}
    for each in group.pending:
        alike.setdefault((each.consumer, each.delivered_ms, each.deliveries), []).append(format_id(each.number))
    for (consumer, delivered_ms, deliveries), numbers in alike.items():
        how = b"TIME", b"%d" % delivered_ms, b"RETRYCOUNT", b"%d" % deliveries, b"FORCE", b"JUSTID"
        for at in range(0, len(numbers), MAX_CLAIMED_IDS):
            yield b"XCLAIM", name, group.name, consumer, b"0", *numbers[at : at + MAX_CLAIMED_IDS], *how
