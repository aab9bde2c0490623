"""`redraft check perf` when its node goes away."""

from __future__ import annotations

from unittest.mock import MagicMock, Mock

import pytest

from redraft.cli.commands import check
from redraft.cli.common.client import NodeClient
from redraft.errors import EXIT_UNREACHABLE, UserError


def test_a_node_that_closes_the_connection_ends_the_check(monkeypatch: pytest.MonkeyPatch) -> None:
    connection, selector = Mock(), MagicMock()
    connection.recv.return_value = b""
    selector.__enter__().select.side_effect = [[(Mock(data=0), 0)], AssertionError("it would spin for ever")]
    monkeypatch.setattr("socket.create_connection", lambda *_: connection)
    monkeypatch.setattr("selectors.DefaultSelector", lambda: selector)
    with pytest.raises(UserError, match="has closed the connection") as raised:
        check._writes(Mock(return_value=NodeClient("a:1")), 1, 1.0)
    assert raised.value.exit_code == EXIT_UNREACHABLE


def test_a_node_that_hangs_ends_the_check(monkeypatch: pytest.MonkeyPatch) -> None:
    selector = MagicMock()
    selector.__enter__().select.side_effect = [[]]
    monkeypatch.setattr("selectors.DefaultSelector", lambda: selector)
    with pytest.raises(UserError, match="no write was answered"):
        check._writes(Mock(), 1, 1.0)
