"""Checks saved search indexes directly, since later writes would soon hide an outdated document."""

from __future__ import annotations

from redraft.features.search.engine.index.contents import index_of
from redraft.features.search.engine.work import NO_LIMIT
from redraft.features.search.runtime.saved_indexes import restore_indexes
from redraft.keyspace.keyspace import Keyspace
from sim.machines.disk import Image, SimShardStorage
from support.key_index import RecordsImage


def check_saved_indexes(image: Image, storage: SimShardStorage) -> None:
    """Assert that restoring an image's indexes gives the same documents as building them."""
    if image.point is None or not image.point.stamp or image.is_discarded:
        return
    restored, built = image.load()[0], image.load()[0]
    for each in (restored, built):
        each.cache.add(each, RecordsImage(image.records), lambda: None)
    restore_indexes(image.group, restored, storage)
    for time_ms in (image.point.applied.time_ms, image.point.applied.time_ms + 60_000):
        assert _documents(restored, time_ms) == _documents(built, time_ms), "a saved index differs from its image"


def _documents(keyspace: Keyspace, time_ms: int) -> list[tuple[bytes, bytes, int | None]]:
    found = []
    for name, definition in keyspace.library.indexes.items():
        (index := index_of(keyspace, definition)).time_ms = time_ms
        index.catch_up(NO_LIMIT)
        index.seal()
        for each in index.segments:
            found += [(name, key, each.maybe_fingerprint(key)) for key in {*each.table.keys} - {*each.deleted}]
    return sorted(found)
