"""When several threads persist peer watermarks, the newest version wins."""

from __future__ import annotations

from pathlib import Path

from redraft.server.store.watermark_file import WatermarkFile
from redraft.storage.directory import DataDirectory


def test_a_late_thread_does_not_overwrite_newer_watermarks(tmp_path: Path) -> None:
    with DataDirectory(tmp_path / "data") as directory:
        file = WatermarkFile(directory)
        file.newest = b"known when the thread was asked"
        late = file.write
        file.keep(b"heard of since")
        late()
        assert directory.read_watermarks() == b"heard of since"
