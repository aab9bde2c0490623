"""Calls that fail, or that only quote another call, leave no password in SLOWLOG or MONITOR."""

from __future__ import annotations

import pytest

from support.world import World

CALLS = (
    "SENTINEL SET mymaster auth-pass hunter2", "SENTINEL CONFIG SET sentinel-pass hunter2",
    "MODULE LOAD m.so password hunter2", "MODULE LOADEX m.so CONFIG password hunter2",
    "CONFIG SET sentinel-pass hunter2", "CONFIG SET timeout requirepass hunter2", "CONFIG SET primaryauth hunter2",
    "CONFIG SET requirepass my hunter2", "CONFIG SET archive-log s3://me:hunter2@bucket",
    "COMMAND GETKEYS MIGRATE host 1 k 0 0 AUTH hunter2", "COMMAND GETKEYSANDFLAGS AUTH hunter2",
    "ACL DRYRUN default SENTINEL SET mymaster auth-pass hunter2", "REDRAFT ONCE name FT.CONFIG SET pass hunter2",
    "FT.CONFIG SET pass hunter2", "ACL SETUSR app >hunter2", "HELLO 9 AUTH app hunter2", "AUTH a b hunter2",
)  # fmt: skip


@pytest.mark.parametrize("call", CALLS)
def test_a_password_is_hidden(call: str) -> None:
    world = World(slowlog_log_slower_than=0, enable_module_command="yes")
    client, monitor = world.connect(), world.connect()
    monitor("MONITOR")
    client.pipeline(call, "MULTI", call, "EXEC", "CONFIG SET timeout 12345")
    shown = str([client("SLOWLOG GET -1"), monitor.replies()])
    assert "hunter2" not in shown
    assert "12345" in shown
