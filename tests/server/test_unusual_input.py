"""Arguments that the operating system or OpenSSL rejects must not stop a server."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from redraft.config.settings import Settings
from redraft.errors import CommandError, UserError
from redraft.server.net.certificates import Certificates, peer_context_of, peer_options
from redraft.server.net.listeners import bind_listeners
from redraft.server.net.stream import connect
from support.certificates import Authority
from support.processes import Connection, Server


def test_a_server_survives_arguments_that_the_system_rejects(start: Callable[..., Server]) -> None:
    server = start("--tcp-keepalive", "86400")
    client = Connection(server.port)
    assert client("SET", "key", "value") == b"OK"
    assert str(client("MIGRATE", "127.0.0.1/x", server.port, "key", 1, 1000)).startswith("IOERR")
    client("REDRAFT", "IMAGE", 1)
    assert str(client("REDRAFT", "IMAGE-READ", "x" * 300, 0, 1)).startswith("ERR no such file")
    assert client("GET", "key") == b"value"


async def test_dialing_a_removed_peer_without_an_address_fails_like_any_connection() -> None:
    with pytest.raises(OSError, match="is not HOST:PORT"):
        await connect("")


def test_a_malformed_bind_address_is_refused() -> None:
    with pytest.raises(UserError, match="cannot listen on"):
        bind_listeners(Settings(port=0, bind="127.0.0.1\0"))


@pytest.mark.parametrize(
    "pair",
    [(b"tls-ca-cert-dir", b"x" * 300), (b"tls-ciphers", b"x\0"), (b"tls-ciphers", b"\xff"), (b"archive-log", b"\xff")],
    ids=lambda pair: pair[0].decode(),
)
def test_a_malformed_option_is_refused_and_rolled_back(tmp_path: Path, pair: tuple[bytes, bytes]) -> None:
    settings = Settings.from_command_line(["--tls-port", "1", *Authority(tmp_path).options()])
    Certificates(settings)
    with pytest.raises(CommandError, match="CONFIG SET failed"):
        settings.set_many([pair])
    assert settings.get(pair[:1]) == [(pair[0].decode(), "")]


def test_sidecars_receive_certificate_paths_that_are_not_utf_8(tmp_path: Path) -> None:
    (directory := tmp_path / os.fsdecode(b"\xff")).mkdir()
    sent = msgspec.msgpack.encode(peer_options(Settings.from_command_line(Authority(directory).options())))
    assert peer_context_of(msgspec.msgpack.decode(sent)).cert_store_stats()["x509_ca"] == 1
