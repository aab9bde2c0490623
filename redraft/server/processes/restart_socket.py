"""How `redraft local --restart` reaches the supervisor of a directory: by a Unix socket in it.

A connection is the request. The supervisor starts its stopped children, answers with one `RestartReport` in JSON, and
closes. Only the owner may connect. Only the holder of `supervisor_lock` listens, so it may replace a socket that a
killed supervisor has left.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio

from redraft.errors import EXIT_UNKNOWN_OUTCOME, EXIT_UNREACHABLE, UserError, reason_of

SOCKET_FILE = "supervisor.sock"


class RestartReport(msgspec.Struct, frozen=True):
    """What became of the children that were stopped, by name."""

    running: dict[str, int] = {}
    """The process ids of those that serve again."""
    starting: list[str] = []
    """Those that did not respond in time, but have not exited either."""
    failed: dict[str, str] = {}
    """Why the others are still stopped."""


class RestartSocket(NamedTuple):
    """The supervisor's end."""

    listener: socket.socket
    command: str
    """The shell command that sends a request."""

    async def serve(self, restart: Callable[[], Awaitable[RestartReport]]) -> None:
        """Answer requests one at a time, until cancelled."""
        with trio.socket.from_stdlib_socket(self.listener) as listener:
            while True:
                async with await trio.SocketListener(listener).accept() as stream:
                    report = await restart()
                    with suppress(trio.BrokenResourceError):  # the user has pressed Ctrl-C
                        await stream.send_all(msgspec.json.encode(report))


@contextmanager
def listen_for_restarts(directory: Path, command: str) -> Iterator[RestartSocket | None]:
    """Listen in the directory. Yields None if its file system has no sockets, since the cluster can run without."""
    with ExitStack() as stack:
        try:
            path = stack.enter_context(_short_path(directory))
            listener = stack.enter_context(socket.socket(socket.AF_UNIX))
            path.unlink(missing_ok=True)
            listener.bind(str(path))
            stack.callback(path.unlink, missing_ok=True)
            path.chmod(0o600)
            listener.listen()
        except OSError as error:
            print(f"--restart will not work: cannot listen on {directory / SOCKET_FILE}: {reason_of(error)}")
            restarts = None
        else:
            restarts = RestartSocket(listener, command)
        yield restarts


def request_restart(directory: Path) -> RestartReport:
    """Have the directory's supervisor start its stopped children, and wait for the result. Raises UserError."""
    try:
        with _short_path(directory) as path, socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(path))
            with connection.makefile("rb") as reply:
                return msgspec.json.decode(reply.read(), type=RestartReport)
    except FileNotFoundError, NotADirectoryError, ConnectionRefusedError:
        raise UserError(
            f"redraft local is not running in {directory}; without --restart, it starts all nodes", EXIT_UNREACHABLE
        ) from None
    except ConnectionResetError, msgspec.DecodeError:
        raise UserError("redraft local has stopped before it answered; see its output", EXIT_UNKNOWN_OUTCOME) from None
    except OSError as error:
        raise UserError(f"cannot reach redraft local in {directory}: {reason_of(error)}", EXIT_UNREACHABLE) from None


@contextmanager
def _short_path(directory: Path) -> Iterator[Path]:
    """A path of the socket that fits into the 108 bytes of an address, however deep the directory. Raises OSError."""
    descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        yield Path(f"/proc/self/fd/{descriptor}/{SOCKET_FILE}")
    finally:
        os.close(descriptor)
