"""Encodes a shard's checkpoint as RDB records. The functions run in a worker thread, and raise StorageError."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from functools import reduce
from operator import or_
from typing import cast

import msgspec

from redraft.commands.dump_contents import content_of
from redraft.commands.dump_pieces import features_in, pieces_of
from redraft.commands.type_registry import BY_TAG
from redraft.features.standby.checkpoints.scan import Scan
from redraft.keyspace.replication import Needs
from redraft.node.replica.flush.storage import Checkpoint
from redraft.node.sessions.sync_request import RdbContents
from redraft.rdb import file_writer
from redraft.rdb.contents import has_expired
from redraft.rdb.encode import encode
from redraft.rdb.file import OMITTED
from redraft.rdb.formats import Feature, Format, features_of
from redraft.values import codec
from redraft.values.btree.paged import Paged
from redraft.values.value import Value

CHUNK_BYTES = 256 << 10
_TAGS_WITH_FEATURES = (codec.TAG_EXPIRING_HASH, codec.TAG_STREAM, codec.TAG_PAGED)


class Requirements(msgspec.Struct, frozen=True, array_like=True):
    """What a server needs to hold some data."""

    features: frozenset[Feature] = frozenset()
    json: bool = False
    modules: bool = False
    own_format: bool = False

    @classmethod
    def of(cls, features: Iterable[Feature], needs: int) -> Requirements:
        """Those of some features and flags of `Needs`."""
        flags = Needs.JSON, Needs.MODULES, Needs.OWN_FORMAT
        return cls(frozenset(features), *[bool(needs & flag.value) for flag in flags])

    def __or__(self, other: Requirements) -> Requirements:
        return Requirements(
            self.features | other.features,
            self.json or other.json,
            self.modules or other.modules,
            self.own_format or other.own_format,
        )


def requirements_of(checkpoints: Iterable[Checkpoint], now_ms: int, *, allows_lost: bool = False) -> Requirements:
    """Those of the checkpoints' keys."""
    features, tags = set[Feature](), set[int]()
    for checkpoint in checkpoints:
        with checkpoint.open() as contents:
            for _, _, record in (scan := Scan(contents)).records(allows_lost=allows_lost):
                tags.add(tag := record[0] & codec.TYPE_MASK if record else codec.TAG_STRING)
                if tag in _TAGS_WITH_FEATURES:
                    value = scan.decode(record)[0]
                    features |= features_in(value, now_ms)
                    tags.add(cast(Value, value).tag)  # differs for a paged value
    needs = reduce(or_, [BY_TAG[tag].follower_needs for tag in tags if tag in BY_TAG], 0)
    return Requirements.of(features, needs)


def chunks(checkpoint: Checkpoint, parts: RdbContents, rdb_format: Format, now_ms: int) -> Generator[bytes]:
    """Yield a checkpoint's records, and then AUX records that count what the format could not hold."""
    buffer = bytearray()
    with checkpoint.open() as contents:
        if parts.functions:
            buffer += b"".join(map(file_writer.library, contents.point.keyspace.library.functions.values()))
        for record in _records(Scan(contents), rdb_format, now_ms) if parts.keys else ():
            buffer += record
            while len(buffer) >= CHUNK_BYTES:
                yield bytes(buffer[:CHUNK_BYTES])
                del buffer[:CHUNK_BYTES]
    if buffer:
        yield bytes(buffer)


def _records(scan: Scan, rdb_format: Format, now_ms: int) -> Iterator[bytes]:
    omitted: Counter[Feature] = Counter()
    is_short = rdb_format.needs_short_back_lengths
    last = None
    for number, key, record in scan.records():
        value, deadline_ms = scan.decode(record)
        if number != last:
            yield file_writer.database(number)
            last = number
        if isinstance(value, Paged):
            omitted.update(features_in(value, now_ms) - rdb_format.features)
            for position, piece in enumerate(pieces_of(value, rdb_format, now_ms, short_back_lengths=is_short)):
                yield piece if position else file_writer.key(key, deadline_ms, piece)
        elif not has_expired(content := content_of(value, now_ms)):
            if features := features_of(content):
                omitted.update(features - rdb_format.features)
            body = encode(content, rdb_format, short_back_lengths=is_short)
            yield file_writer.key(key, deadline_ms, body)
        value = content = body = None  # type: ignore[assignment]
    for feature, count in sorted(omitted.items()):
        yield file_writer.note(OMITTED + feature.encode(), b"%d" % count)
