"""Starts processes that cannot outlive this one, collects their output, and stops them.

Each child inherits the read end of a pipe, and the kernel sends it SIGKILL when the write end closes. Unlike
`server.processes.parent_pipe`, the parent arranges this alone, so it also ends a suspended or hung node, an earlier
release or another program.
"""

from __future__ import annotations

import fcntl
import os
import re
import signal
import subprocess
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Protocol, Self

from redraft.testing.polling import TIMEOUT_SECONDS, wait_until

REDRAFT = (sys.executable, "-m", "redraft")
READY = re.compile(r"Ready to accept (TLS )?connections on [^\s:]+:(\d+)")
_write_ends: dict[subprocess.Popen[str], int] = {}


class ProcessError(AssertionError):
    """A process exited unexpectedly or did not become ready. The message ends with its log."""


def spawn(
    command: Sequence[object], *, env: Mapping[str, str] | None = None, source: Path | None = None, **options: Any
) -> subprocess.Popen[str]:
    """Start a process that is killed when this one exits. `env` adds to the environment, `source` is a source tree to
    run instead of the installed redraft, and `options` are those of `subprocess.Popen`."""
    environment = {**os.environ, **(env or {})}
    if source is not None:
        environment["PYTHONPATH"] = options["cwd"] = str(source)
    _close_pipes([child for child in list(_write_ends) if child.returncode is not None])
    read_end, write_end = os.pipe()
    try:
        fcntl.fcntl(read_end, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(read_end, fcntl.F_SETFL, os.O_ASYNC)
        child = subprocess.Popen(
            [*map(str, command)], env=environment, stdin=subprocess.DEVNULL, pass_fds=(read_end,), text=True, **options
        )
        fcntl.fcntl(read_end, fcntl.F_SETOWN, child.pid)
    except BaseException:
        os.close(write_end)
        raise
    finally:
        os.close(read_end)
    _write_ends[child] = write_end
    return child


def spawn_piped(command: Sequence[object], **options: Any) -> subprocess.Popen[str]:
    """Like `spawn`, with output and errors in the pipe `stdout`."""
    return spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options)


def _close_pipes(children: list[subprocess.Popen[str]]) -> None:
    for child in children:
        if (descriptor := _write_ends.pop(child, None)) is not None:  # another thread may have been faster
            os.close(descriptor)


# A fork, such as an application's worker, would otherwise keep the children alive.
os.register_at_fork(after_in_child=lambda: _close_pipes(list(_write_ends)))


class Handle(Protocol):
    """The part of `subprocess.Popen` that a fork server can provide as well."""

    pid: int
    stdout: IO[str] | None

    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, number: int, /) -> None: ...


class Process(ABC):
    """One run of a server."""

    def __init__(self, process: Handle, name: str) -> None:
        self.process = process
        self.name = name

    @property
    @abstractmethod
    def output(self) -> str:
        """What the process has printed so far."""

    @property
    def is_running(self) -> bool:
        """Whether the process has not exited."""
        return self.process.poll() is None

    def error(self, failure: str) -> ProcessError:
        """An error that has the exit status, if any, and the output."""
        status = "" if self.is_running else f": it exited with status {self.wait()}"
        return ProcessError(f"{self.name} {failure}{status}. Its log:\n{self.output}")

    def expect(self, condition: Callable[[], object], failure: str, **options: Any) -> None:
        """Like `wait_until`, but raises ProcessError, and does so at once if the process exits."""

        def holds() -> object:
            if not self.is_running:
                raise self.error(failure)
            return condition()

        try:
            wait_until(holds, failure, **options)
        except TimeoutError as error:
            raise self.error(str(error)) from error.__cause__

    def wait_printed(self, text: str, failure: str = "") -> Self:
        """Wait until the process has printed `text`. Raises ProcessError."""
        try:
            self.expect(lambda: text in self.output, failure or f"did not print {text!r}", interval_seconds=0.01)
        except ProcessError:
            if text not in self.output:  # it may have printed the text and then exited
                raise
        return self

    def wait(self, seconds: float | None = TIMEOUT_SECONDS) -> int:
        """Wait for the exit status and the complete output. Raises subprocess.TimeoutExpired."""
        return self.process.wait(seconds)

    def stop(self, seconds: float = TIMEOUT_SECONDS) -> int:
        """Shut down gracefully and return the exit status. Raises subprocess.TimeoutExpired."""
        self.process.send_signal(signal.SIGTERM)
        return self.wait(seconds)

    def kill(self) -> None:
        """Send SIGKILL if the process is running, and wait for it to exit."""
        self.process.send_signal(signal.SIGKILL)
        self.wait(None)


class LoggedProcess(Process):
    """A process that appends its output to a file. It has its own session, so Ctrl-C reaches only the caller."""

    def __init__(self, command: Sequence[object], log: Path, name: str, **options: Any) -> None:
        """Start it. `options` are those of `spawn`."""
        with log.open("ab") as file:
            self._log, self._offset = log, file.tell()
            super().__init__(spawn(command, stdout=file, stderr=file, start_new_session=True, **options), name)

    @property
    def output(self) -> str:
        """The log, without earlier runs."""
        return self._log.read_bytes()[self._offset :].decode(errors="replace")


class PipedProcess(Process):
    """A redraft process whose output a thread reads into memory. It may choose its own ports."""

    def __init__(self, process: Handle, name: str = "the server") -> None:
        super().__init__(process, name)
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
            ready = READY.search(line)
            if ready and ready[1]:
                self.tls_port = int(ready[2])
            elif ready:
                self.port = int(ready[2])
            self.lines.append(line.rstrip("\n"))  # last, so that waiters see the port
            if ready:
                self._ready.set()
        self._ready.set()

    @property
    def output(self) -> str:
        """The lines read so far."""
        return "\n".join(self.lines)

    def wait_ready(self, seconds: float | None = TIMEOUT_SECONDS) -> Self:
        """Wait until the server accepts connections. Raises ProcessError."""
        if not self._ready.wait(seconds):
            raise self.error(f"did not start within {seconds} s")
        if not (self.port or self.tls_port):
            self.wait()
            raise self.error("did not start")
        return self

    def wait(self, seconds: float | None = TIMEOUT_SECONDS) -> int:
        """Wait for the exit status and the complete output. Raises subprocess.TimeoutExpired."""
        status = super().wait(seconds)
        self._reader.join()
        return status
