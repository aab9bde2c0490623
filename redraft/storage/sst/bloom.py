"""Queries the Bloom filter of a file with corrupt data blocks. It covers deleted keys too.

The filter's hash function exists only inside RocksDB, so the file is opened as a temporary database of its own.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from rocksdict import AccessType, BlockBasedOptions, Options, Rdict

from redraft.errors import StorageError
from redraft.storage.rocks import translated
from redraft.storage.sst.manifest import write_manifest
from redraft.storage.sst.table import Table


def open_filter(table: Table, stack: ExitStack) -> Callable[[bytes], bool] | None:
    """Return a test that is false only for keys that the file lacks; None without a usable filter. `stack` closes it.
    Raises OSError."""
    if table.listed is None or not table.has_filter():
        return None
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="redraft-")))
    (directory / table.path.name).symlink_to(table.path.resolve())
    write_manifest(directory, table.listed)
    options, blocks = Options(raw_mode=True), BlockBasedOptions()
    blocks.set_bloom_filter(10, False)  # enables reading; the file has its own parameters
    options.set_block_based_table_factory(blocks)
    options.set_max_open_files(-1)  # fail now if the file does not open: `key_may_exist` would just answer no
    try:
        with translated(f"opening {table.path}"):
            database = Rdict(str(directory), options, access_type=AccessType.read_only())
    except StorageError:
        return None
    stack.callback(database.close)
    return lambda key: bool(database.key_may_exist(key))
