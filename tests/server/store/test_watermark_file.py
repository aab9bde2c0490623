"""When several threads persist peer watermarks, the newest version wins."""

from __future__ import annotations

from pathlib import Path

from redraft.server.store.watermark_file import PromisesFile
from redraft.storage.directory import DataDirectory


def test_a_late_thread_does_not_overwrite_newer_watermarks(tmp_path: Path) -> None:
    with DataDirectory(tmp_path / "data") as directory:
        file = PromisesFile(directory)
        file.newest = b"known when the thread was asked"
        late = file.write
        file.keep(b"heard of since")
        late()
        assert directory.promises() == b"heard of since"
