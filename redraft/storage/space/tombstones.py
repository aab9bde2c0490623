"""Finds long runs of tombstones in an image, so that they can be compacted before a scan meets them.

An iterator skips all consecutive tombstones in one call, which holds the GIL: about 0.4 s per million. Such runs remain
after a migration, which deletes adjacent slots, and after an expiry, which deletes adjacent rows. They may be far too
small a share of the image to count as much garbage (`storage.space.garbage`).

The search uses seeks that give up after a bounded number of tombstones. They are spread evenly over the files that have
many. Each file also gets one at its first key, so that a file of live keys separates two runs. Several neighbouring
seeks that give up mark a run. Tombstones between live keys mark none, and are left to RocksDB.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import groupby
from pathlib import Path

from rocksdict import Rdict, ReadOptions

from redraft.errors import StorageError
from redraft.storage.rocks import is_incomplete
from redraft.storage.space.tables import Table
from redraft.storage.sst.blocks import BlockFile
from redraft.storage.sst.encoding import MALFORMED

MIN_TOMBSTONES = 250_000
"""An image is searched after a start or a replacement, and whenever flushes have added this many."""
MIN_IMAGE_BYTES = 1 << 20
"""A smaller image has no long run."""
SEEK_STRIDE_BLOCKS = 256
"""A file gets one seek for so many blocks, which hold up to about 80,000 tombstones of short keys."""
SEEK_TOMBSTONES = 8192
"""The most tombstones that one seek skips."""
RUN_SEEKS = 8
"""The neighbouring seeks that mark a run. A shorter run is not worth a compaction, which includes level 0."""


def find_runs(database: Rdict, directory: Path, tables: Iterable[Table]) -> list[tuple[bytes, bytes]]:
    """Return the approximate first and last key of each long run. Slow, but no call holds the GIL for long. RocksDB
    errors are not translated."""
    options = ReadOptions()
    options.set_max_skippable_internal_keys(SEEK_TOMBSTONES)
    options.fill_cache(False)  # type: ignore[call-arg]  # rocksdict's stub lacks the argument
    is_in_run = partial(_is_in_run, database, options)
    groups = [list(keys) for is_run, keys in groupby(_seek_keys(directory, tables), is_in_run) if is_run]
    return [(keys[0], keys[-1]) for keys in groups if len(keys) >= RUN_SEEKS]


def _seek_keys(directory: Path, tables: Iterable[Table]) -> list[bytes]:
    keys: list[bytes] = []
    for table in tables:
        keys.append(table.first)
        with suppress(OSError, StorageError, *MALFORMED):  # a compaction has removed the file, or it is corrupt
            file = BlockFile(directory / table.name, table.size_bytes)
            if (file.number(b"rocksdb.deleted.keys") or 0) >= SEEK_TOMBSTONES:
                keys += [key for key, _ in file.separators(SEEK_STRIDE_BLOCKS)]
    return sorted(keys)


def _is_in_run(database: Rdict, options: ReadOptions, key: bytes) -> bool:
    iterator = database.iter(options)
    try:
        iterator.seek(key)
        iterator.status()
    except Exception as error:
        if is_incomplete(error):
            return True
        raise
    finally:
        del iterator  # a traceback would keep it, and with it the files, open
    return False
