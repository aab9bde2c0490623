"""Runs real `redraft server` processes, each with its own port and directory, and cleans them up."""

from __future__ import annotations

import fcntl
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

import hiredis
import redis

from support.preloaded import Preloaded, Process

READY = re.compile(r"Ready to accept connections on (?:[^\s:]+):(\d+)")
READY_HTTP = re.compile(r"Ready to accept HTTPS? on 127.0.0.1:(\d+)")
READY_TLS = re.compile(r"Ready to accept TLS connections on (?:[^\s:]+):(\d+)")
START_SECONDS = 120


preloaded: Preloaded | None = None
"""The fork server, set by `conftest.py`. Tools leave it unset so that they start redraft as users do."""


def run_redraft(
    *words: str, prefix: Sequence[str] = (), env: dict[str, str] | None = None
) -> subprocess.Popen[str] | Process:
    """Run `redraft WORDS…`, as a fresh process if it needs a prefix or its own environment. Stderr is merged into
    `stdout`."""
    if preloaded is not None and not prefix and env is None:
        return preloaded.start(words)
    return subprocess.Popen(
        [*prefix, sys.executable, "-m", "redraft", *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        text=True, env={**os.environ, **(env or {})},
    )  # fmt: skip


class Server:
    """One `redraft server` process."""

    def __init__(
        self, directory: Path, *arguments: str, env: dict[str, str] | None = None, config: Path | None = None
    ) -> None:
        self.directory = directory
        words = ["server", *([str(config)] if config is not None else []), "--port", "0", "--dir", str(directory)]
        self.process = run_redraft(*words, "--enable-debug-command", "yes", *arguments, env=env)
        self.lines: list[str] = []
        self.port = 0
        """The plaintext port, or 0 if only TLS is accepted."""
        self.tls_port = 0
        self._ready = threading.Event()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            if plain := READY.search(line):
                self.port = int(plain[1])
            if tls := READY_TLS.search(line):
                self.tls_port = int(tls[1])
            self.lines.append(line.rstrip("\n"))  # last, so that waiters see the port
            if plain or tls:
                self._ready.set()
        self._ready.set()

    @property
    def output(self) -> str:
        """The process's output so far."""
        return "\n".join(self.lines)

    def wait_printed(self, text: str) -> None:
        """Wait until the process has printed `text`."""
        deadline = time.monotonic() + START_SECONDS
        while text not in self.output:
            assert time.monotonic() < deadline, self.output
            time.sleep(0.01)

    def wait_ready(self) -> Server:
        """Wait until the server accepts connections. Fails with its output if it exits."""
        assert self._ready.wait(START_SECONDS), self.output
        assert self.port or self.tls_port, f"the server ended with {self.process.wait()}:\n{self.output}"
        return self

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

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        self._reader.join()

    def stop(self) -> int:
        """Shut down gracefully and return the exit status."""
        self.process.terminate()
        status = self.process.wait(START_SECONDS)
        self._reader.join()
        return status

    def wait(self) -> int:
        """Wait for the process to exit and return its status."""
        status = self.process.wait(START_SECONDS)
        self._reader.join()
        return status


class RedisServer:
    """A real redis-server, for comparison."""

    OPTIONS: tuple[str, ...] = ("--save", "")

    def __init__(self, directory: Path, *arguments: str, program: str | None = None) -> None:
        """`program` is the server of another release, which may lack the option `enable-debug-command`."""
        directory.mkdir(parents=True, exist_ok=True)
        self.port = free_port()
        where = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", str(directory), *self.OPTIONS]
        command = [program] if program else ["redis-server", "--enable-debug-command", "yes"]
        self.process = subprocess.Popen(
            [*command, *where, *arguments],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        deadline = time.monotonic() + START_SECONDS
        while not self._answers():
            assert self.process.poll() is None, "redis-server did not start"
            assert time.monotonic() < deadline, "redis-server does not answer"
            time.sleep(0.01)

    def _answers(self) -> bool:
        """Whether the server answers PING. It accepts connections earlier, when startup can still fail."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=START_SECONDS) as connection:
                connection.sendall(b"PING\r\n")
                return connection.recv(1) != b""
        except OSError:
            return False

    def stop(self) -> None:
        """Stop the server."""
        self.process.kill()
        self.process.wait()


def free_port(count: int = 1) -> int:
    """Reserve a free port, or the first of `count` consecutive ones, for programs that cannot pick their own.

    Both it and the Redis cluster bus port (10000 higher) lie below the ephemeral range (32768 and up). It stays
    reserved while this process lives, because it is unbound whenever its node is down.
    """
    while True:
        port = random.SystemRandom().randrange(12_000, 22_000 - count)
        ports = range(port, port + count)
        if not _given_ports.isdisjoint(ports):
            continue
        with ExitStack() as stack:
            try:
                fcntl.lockf(_claims(), fcntl.LOCK_EX | fcntl.LOCK_NB, count, port)
                for each in ports:
                    stack.enter_context(socket.socket()).bind(("127.0.0.1", each))
            except OSError:
                continue
        _given_ports.update(ports)
        return port


_given_ports: set[int] = set()


@cache
def _claims() -> int:
    """Open the per-user lock file. Locking byte N reserves port N."""
    return os.open(Path(tempfile.gettempdir()) / f"redraft-ports-{os.getuid()}", os.O_WRONLY | os.O_CREAT, 0o600)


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
