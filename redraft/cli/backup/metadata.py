"""Builds the metadata log for a restore: shards as in the images, and users as of the restore point."""

from __future__ import annotations

import msgspec

from redraft.cli.backup.coverage import Coverage
from redraft.cli.backup.records import MetadataLog
from redraft.cli.backup.store import Store
from redraft.cluster.metadata_group import user_changes
from redraft.raft.messages import Entry, EntryKind

_decode = msgspec.msgpack.Decoder(MetadataLog).decode


def restored_metadata(store: Store, covered: Coverage, at_ms: int | None) -> MetadataLog:
    """The log with exactly the user changes up to `at_ms`, or all of them. Omitted entries become no-ops, because user
    changes refer to log indexes. Raises StoreError, CorruptDataError."""
    base = _decode(store.read(covered.config_key))
    entries = base.entries + _decode(store.read(covered.users_key)).entries[len(base.entries) :]
    changes = dict(user_changes(entries))
    last = max((index for index, each in changes.items() if at_ms is None or each.time_ms <= at_ms), default=0)

    def restored(entry: Entry) -> Entry:
        is_kept = entry.index <= (last if entry.index in changes else len(base.entries))
        return entry if is_kept else Entry(entry.index, entry.term, EntryKind.NOOP, b"")

    return MetadataLog(base.conf, [*map(restored, entries[: max(last, len(base.entries))])])
