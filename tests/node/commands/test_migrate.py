"""MIGRATE handling in the node. tests/oracle checks the transfer against a real Redis."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from redraft.node.sessions.migrate_request import Migration
from redraft.resp.reply import OK
from support.processes import ReplyError
from support.world import World


class SlowCarrier:
    """A fake that records requests and completes them on demand."""

    cached_connections = 0

    def __init__(self) -> None:
        self.migrations: list[Migration] = []
        self.arrive: Callable[[Any], None] = lambda reply: None

    def begin(self, migration: Migration, done: Callable[[Any], None]) -> None:
        """Record the request."""
        self.migrations.append(migration)
        self.arrive = done


def test_migrate_blocks_only_its_own_session(world: World) -> None:
    world.node.server.migrate_sender = carrier = SlowCarrier()
    mover, other = world.connect(), world.connect()
    mover("SELECT 3")
    mover.ask("MIGRATE host 7 key 2 100 COPY AUTH2 user word REPLACE")
    mover.ask("PING")
    assert other("PING") == b"PONG"
    assert mover.replies() == []
    assert carrier.migrations == [
        Migration("host", 7, 3, 2, 100, [b"key"], copies=True, replaces=True, credentials=(b"user", b"word"))
    ]
    carrier.arrive(OK)
    world.settle()
    assert mover.replies() == [b"OK", b"PONG"]


def test_a_password_is_not_shown(world: World) -> None:
    client, monitor = world.connect(), world.connect()
    monitor("MONITOR")
    client('MIGRATE host 7 "" 0 100 AUTH hidden KEYS auth key')
    shown = str(monitor.replies())
    assert "hidden" not in shown
    assert '"KEYS" "auth" "key"' in shown


@pytest.mark.parametrize(
    ("line", "text"),
    [("MIGRATE host 7 key 0 100", "IOERR error or timeout connecting to the client"), ("MIGRATE h 7 k 0 1 x", None)],
)
def test_invalid_requests_are_errors(world: World, line: str, text: str | None) -> None:
    assert world.connect()(line) == ReplyError(text or "ERR syntax error")


def test_a_transaction_cannot_wait_for_another_server(world: World) -> None:
    replies = world.connect().pipeline("MULTI", "SET key 1", "MIGRATE host 7 key 0 100", "EXEC")
    assert str(replies[-1][-1]).startswith("ERR MIGRATE cannot run in a transaction")
