"""The warning that `initial-shards` does not apply to an existing cluster."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.config.settings import Settings
from redraft.server.net.certificates import Certificates
from redraft.server.startup.identity import open_directory, parse_initial_members


@pytest.mark.parametrize(("shared_port", "shards", "warns"), [(0, 2, True), (7000, 2, False), (7000, 4, True)])
def test_only_a_count_that_the_operator_chose_is_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, shared_port: int, shards: int, warns: bool
) -> None:
    members = "1=127.0.0.1:7001,2=127.0.0.1:7002"
    for options in (
        "--initial-shards 3",
        f"--initial-shards {shards} --shared-port {shared_port} --initial-cluster {members}",
    ):
        settings = Settings.from_command_line(["--dir", str(tmp_path), *options.split()])
        open_directory(settings, parse_initial_members(settings), "127.0.0.1:7001", Certificates(settings)).close()
    assert ("initial-shards has no effect" in caplog.text) == warns
