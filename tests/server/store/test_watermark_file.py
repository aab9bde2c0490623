"""What is remembered of other nodes is kept by several threads, and what is kept last is the newest."""

from __future__ import annotations

from pathlib import Path

from redraft.server.store.watermark_file import PromisesFile
from redraft.storage.directory import DataDirectory


def test_a_thread_that_comes_late_writes_nothing_older(tmp_path: Path) -> None:
    with DataDirectory(tmp_path / "data") as directory:
        file = PromisesFile(directory)
        file.newest = b"known when the thread was asked"
        late = file.write
        file.keep(b"heard of since")
        late()
        assert directory.promises() == b"heard of since"
