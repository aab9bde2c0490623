"""Runs real `redraft server` processes, each with its own port and directory, and cleans them up."""

from __future__ import annotations

import re
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import hiredis
import redis

from redraft.testing import wait_until
from redraft.testing.launcher import REDRAFT, PipedProcess, spawn, spawn_piped
from redraft.testing.polling import TIMEOUT_SECONDS
from redraft.testing.ports import free_port
from support.preloaded import Preloaded, Process

READY_HTTP = re.compile(r"Ready to accept HTTPS? on 127.0.0.1:(\d+)")
START_SECONDS = TIMEOUT_SECONDS


preloaded: Preloaded | None = None
"""The fork server, set by `conftest.py`. Tools leave it unset so that they start redraft as users do."""


def run_redraft(
    *words: str, prefix: Sequence[str] = (), env: dict[str, str] | None = None
) -> subprocess.Popen[str] | Process:
    """Run `redraft WORDS…`, as a fresh process if it needs a prefix or its own environment. Stderr is merged into
    `stdout`."""
    if preloaded is not None and not prefix and env is None:
        return preloaded.start(words)
    return spawn_piped([*prefix, *REDRAFT, *words], env=env)


class Server(PipedProcess):
    """One `redraft server` process."""

    def __init__(
        self, directory: Path, *arguments: str, env: dict[str, str] | None = None, config: Path | None = None
    ) -> None:
        self.directory = directory
        words = ["server", *([str(config)] if config is not None else []), "--port", "0", "--dir", str(directory)]
        super().__init__(run_redraft(*words, "--enable-debug-command", "yes", *arguments, env=env))

    def wait_http_port(self) -> int:
        """Wait until the server accepts HTTP requests and return that port."""
        self.wait_printed("Ready to accept HTTP")
        match = READY_HTTP.search(self.output)
        assert match is not None, self.output
        return int(match[1])

    def client(self, **options: object) -> redis.Redis:
        """Return a redis-py client; `ssl=True` selects the TLS port. The timeout is raised because redis-py would
        resend a command after five seconds."""
        port = self.tls_port if options.get("ssl") else self.port
        options.setdefault("socket_timeout", START_SECONDS)
        return redis.Redis(port=port, **options)  # type: ignore[arg-type]


class RedisServer:
    """A real redis-server, for comparison."""

    OPTIONS: tuple[str, ...] = ("--save", "")

    def __init__(self, directory: Path, *arguments: str, program: str | None = None) -> None:
        """`program` is the server of another release, which may lack the option `enable-debug-command`."""
        directory.mkdir(parents=True, exist_ok=True)
        self.port = free_port()
        where = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", str(directory), *self.OPTIONS]
        command = [program] if program else ["redis-server", "--enable-debug-command", "yes"]
        self.process = spawn([*command, *where, *arguments], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until(self._answers, "redis-server does not answer", interval_seconds=0.01)

    def _answers(self) -> bool:
        """Whether the server answers PING. It accepts connections earlier, when startup can still fail."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=START_SECONDS) as connection:
                connection.sendall(b"PING\r\n")
                return connection.recv(1) != b""
        except OSError:
            assert self.process.poll() is None, "redis-server did not start"
            return False

    def stop(self) -> None:
        """Stop the server."""
        self.process.kill()
        self.process.wait()


class Connection:
    """A bare RESP connection: replies as hiredis reads them, errors as `ReplyError` values."""

    def __init__(self, port: int, host: str = "127.0.0.1", timeout: float = START_SECONDS) -> None:
        self._socket = socket.create_connection((host, port), timeout=timeout)
        self._reader = hiredis.Reader(replyError=ReplyError, notEnoughData=NOTHING)

    def send(self, data: bytes) -> None:
        """Send raw bytes."""
        self._socket.sendall(data)

    def read(self) -> Any:
        """The next reply. Raises EOFError when the server has closed the connection."""
        while (reply := self._reader.gets()) is NOTHING:
            data = self._socket.recv(1 << 16)
            if not data:
                raise EOFError
            self._reader.feed(data)
        return reply

    def __call__(self, *words: bytes | str | int) -> Any:
        """Send one command and read its reply."""
        return self.pipeline([tuple(map(as_bytes, words))])[0]

    def pipeline(self, commands: Sequence[Sequence[bytes]]) -> list[Any]:
        """Send commands at once and read all their replies."""
        self.send(b"".join(hiredis.pack_command(tuple(command)) for command in commands))
        return [self.read() for _ in commands]

    def closed_by_server(self) -> bool:
        """Discard input until the server closes the connection, then return True."""
        try:
            while self._socket.recv(1 << 16):
                pass
        except ConnectionResetError:
            pass
        return True

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


NOTHING = object()


class ReplyError(Exception):
    """An error reply; equal to another of the same text."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ReplyError) and self.args == other.args

    def __hash__(self) -> int:
        return hash(self.args)


def as_bytes(word: bytes | str | int) -> bytes:
    """Encode a command argument."""
    return word if isinstance(word, bytes) else str(word).encode()
