"""A subcommand removes its temporary files."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from redraft.cli.common.temp_dir import scratch


def work_until_terminated(where: Path) -> None:
    with scratch("import", str(where)) as directory:
        (directory / "copy.rdb").write_bytes(b"large")
        os.kill(os.getpid(), signal.SIGTERM)


@pytest.mark.parametrize("interrupts", [signal.default_int_handler, signal.SIG_IGN])
def test_a_terminated_command_leaves_no_temporary_files(tmp_path: Path, interrupts: signal.Handlers) -> None:
    before = signal.signal(signal.SIGINT, interrupts)
    try:
        with pytest.raises(KeyboardInterrupt):
            work_until_terminated(tmp_path)
    finally:
        signal.signal(signal.SIGINT, before)
    assert list(tmp_path.iterdir()) == []
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
