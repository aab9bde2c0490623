"""Encodes a shard's checkpoint as effects for a standby, in a worker thread."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import cast

from redraft.commands.store_record import store_call
from redraft.features.standby.checkpoints.scan import Scan
from redraft.keyspace import bulk
from redraft.keyspace.key_set import RECEIPTS
from redraft.node.replica.flush.storage import Checkpoint
from redraft.resp.parser import pack_large
from redraft.values import codec
from redraft.values.paged import header

CHUNK_BYTES, PORTION_MEMBERS = 128 << 10, 1000
CALL_BYTES = 48
"""Added to each key's size, so that a chunk of tiny ones does not take long to apply."""
_PLAIN_STRING = codec.header(codec.TAG_STRING, None)


def chunks(checkpoint: Checkpoint) -> Generator[bytes]:
    """Yield commands, each time beginning with SELECT. Raises StorageError."""
    selected, size, pairs, calls = 0, 0, list[bytes](), list[list[bytes]]()

    def chunk() -> bytes:
        strings = [[b"MSET", *pairs]] if pairs else []
        return b"".join(map(pack_large, [[b"SELECT", b"%d" % selected], *strings, *calls]))

    with checkpoint.open() as contents:
        for number, argv in _calls(Scan(contents)):
            if size >= CHUNK_BYTES or (size and number != selected):
                yield chunk()
                size, pairs, calls = 0, [], []
            selected, size = number, size + CALL_BYTES + sum(map(len, argv))
            if isinstance(argv, tuple):
                pairs += argv
            else:
                calls.append(argv)
    if size:
        yield chunk()


def _calls(scan: Scan) -> Iterator[tuple[int, list[bytes] | tuple[bytes, bytes]]]:
    """Each call with its database. A plain string is given as its key and value."""
    for number, key, record in scan.records(has_receipts=True):
        if number == RECEIPTS:
            answer, until_ms = cast(tuple[bytes, int], scan.decode(record))
            yield 0, [b"REDRAFT", b"RECEIPT", key, b"%d" % until_ms, bytes(answer)]
        elif len(record) > CHUNK_BYTES or header.is_header(record):
            for portion, found in bulk.portions(
                b"%d" % number, key, *scan.decode(record), PORTION_MEMBERS, CHUNK_BYTES
            ):
                part = found.records[0]
                yield number, [b"REDRAFT", b"EXTEND", key, part] if portion.start else store_call(key, part, 0, ())
        elif record.startswith(_PLAIN_STRING):
            yield number, (key, record[1:])
        else:
            yield number, store_call(key, record, 0, ())
