"""A start does not add the memory of its phases together."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from redraft.config.settings import Settings
from redraft.server import app
from redraft.storage.log_store import LogStore
from redraft.storage.open_images import OpenImages


def test_the_logs_read_buffers_are_released_before_images_can_compact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = Mock()
    steps.reopen_log.side_effect = LogStore.open_for_writing
    steps.open_images.side_effect = SystemExit

    def reopen_log(store: LogStore) -> None:
        steps.reopen_log(store)

    monkeypatch.setattr(LogStore, "open_for_writing", reopen_log)
    monkeypatch.setattr(app, "release_free_memory", steps.release)
    monkeypatch.setattr(OpenImages, "open_first", steps.open_images)
    with pytest.raises(SystemExit):
        app.App(Settings(dir=str(tmp_path), port=0)).run()
    assert [call[0] for call in steps.mock_calls[-3:]] == ["reopen_log", "release", "open_images"]
