"""Patches: the changes of a large value since a slot migration copied it (`commands.slot_moves`).

In a chunk, `PATCH_SUFFIX` follows the database number, and the record is a msgpack array: the key's deadline, and some
edits (`values.paged.edits`). Needs feature level 28.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from redraft.commands.context import Context
from redraft.errors import CorruptDataError
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import NEVER_MS
from redraft.values.btree.paged import Paged
from redraft.values.expiring_hash import ExpiringHash
from redraft.values.paged.edits import Edit, apply
from redraft.values.paged.header import maybe_paged

PATCH_SUFFIX = b"~"

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[int | None, list[Edit]]).decode


class MissingCopyError(Exception):
    """The copy that a patch is for was evicted."""


def patches_of(
    edits: Iterable[Edit | None], deadline_ms: int | None, max_edits: int, max_bytes: int
) -> Iterator[bytes]:
    """Encode edits as one or more patches. None stands for work without a result, and counts as an edit."""
    some: list[msgspec.Raw] = []
    size = count = 0
    for edit in edits:
        if size >= max_bytes or count >= max_edits:
            yield _encode((deadline_ms, some))
            some, size, count = [], 0, 0
        count += 1
        if edit is not None:
            some.append(msgspec.Raw(data := _encode(edit)))
            size += len(data)
    yield _encode((deadline_ms, some))


def apply_patch(context: Context, database: Database, key: bytes, patch: bytes, offset_ms: int) -> int | None:
    """Change an imported value, and return the source's deadline for it. Raises MissingCopyError, CorruptDataError."""
    try:
        deadline_ms, edits = _decode(patch)
    except msgspec.DecodeError as error:
        raise CorruptDataError(f"a patch of a large value is corrupt: {error}") from error
    if (value := database.mutable(key, -NEVER_MS)) is None:
        raise MissingCopyError
    if not isinstance(value, Paged):
        pages = database.cold_store.pages
        value, pages.is_used = maybe_paged(value, pages.store), True
        assert value is not None
        database.put(key, value)
        database.mutable(key, -NEVER_MS)
    if key in (catalog := database.footprint.catalog):
        catalog.on_added(key)  # an edit may replace the header
    for edit in edits:
        apply(value, edit, context.keyspace.thresholds, offset_ms)
    if isinstance(value, ExpiringHash):
        database.field_deadlines.set(key, value.ttls.summary())
    return deadline_ms
