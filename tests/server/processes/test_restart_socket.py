"""The socket by which `redraft local --restart` reaches the supervisor."""

from __future__ import annotations

import errno
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from redraft.errors import EXIT_UNREACHABLE, UserError
from redraft.server.processes.restart_socket import SOCKET_FILE, RestartReport, listen_for_restarts, request_restart


def test_a_deep_directory_with_the_socket_of_a_killed_supervisor_gets_its_report(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, report = tmp_path / ("long" * 50), RestartReport({"n1": 7}, ["n2"], {"gw": "why"})
    directory.mkdir()
    monkeypatch.chdir(directory)
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(SOCKET_FILE)
    with pytest.raises(UserError, match="is not running") as raised:
        request_restart(directory)
    assert raised.value.exit_code == EXIT_UNREACHABLE

    async def restart() -> RestartReport:
        return report

    async def ask() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(restarts.serve, restart)
            assert await trio.to_thread.run_sync(request_restart, directory) == report
            nursery.cancel_scope.cancel()

    with listen_for_restarts(directory, "") as restarts:
        assert (directory / SOCKET_FILE).stat().st_mode & 0o077 == 0
        trio.run(ask)
    assert [*directory.iterdir()] == []


def test_a_file_system_without_sockets_only_disables_restarts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(socket.socket, "bind", Mock(side_effect=OSError(errno.EOPNOTSUPP, "not supported")))
    with listen_for_restarts(tmp_path, "") as restarts:
        assert restarts is None
    assert "--restart will not work" in capsys.readouterr().out
