"""The addresses on which a server listens."""

from __future__ import annotations

import pytest

from redraft.config.settings import Settings
from redraft.server.net.listeners import bind_listeners


@pytest.mark.parametrize(
    ("bind", "hosts"),
    [("", ["127.0.0.1"]), ("*", ["0.0.0.0"]), ("127.0.0.2 -192.0.2.1 127.0.0.1", ["127.0.0.2", "127.0.0.1"])],
)
def test_the_port_is_open_on_the_addresses_of_bind_and_no_others(bind: str, hosts: list[str]) -> None:
    listeners = bind_listeners(Settings(port=0, bind=bind))
    try:
        assert [listener.socket.getsockname()[0] for listener in listeners] == hosts
    finally:
        for listener in listeners:
            listener.socket.close()
