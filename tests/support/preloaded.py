"""A fork server that starts test servers without importing redraft each time.

Imports dominate startup, and the tests start hundreds of servers. Each fork behaves like `python -m redraft server …`,
with its own arguments, output and exit status. Forks share `LD_PRELOAD`, the `PYTHON…` variables and the hash seed. Two
fork servers alternate, so the nodes of a cluster still get different hash seeds.

`Preloaded` is the client and `python -m support.preloaded DESCRIPTOR` the fork server. It has no threads and runs no
redraft code itself. It always exits with the tests and kills its children.
"""

from __future__ import annotations

import gc
import json
import os
import select
import signal
import socket
import struct
import subprocess
import sys
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from multiprocessing.connection import wait

import trio

REQUEST_BYTES = 1 << 16
NUMBER = struct.Struct("<i")
"""Wire format of a process ID or a `subprocess`-style exit status."""
PARENTS = 2


class Preloaded:
    """Starts servers through fork servers, which are launched on demand."""

    def __init__(self) -> None:
        self._parents: deque[tuple[socket.socket, subprocess.Popen[bytes]]] = deque()

    def start(self, words: Sequence[str]) -> Process:
        """Run `redraft WORDS…`."""
        if len(self._parents) < PARENTS:
            self._parents.append(_start_parent())
        self._parents.rotate()
        requests, _ = self._parents[0]
        output, its_output = os.pipe()
        status, its_status = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with its_status:
            socket.send_fds(requests, [json.dumps(words).encode()], [its_output, its_status.fileno()])
        os.close(its_output)
        return Process(output, status)

    def close(self) -> None:
        """Stop the fork servers and their children."""
        for requests, parent in self._parents:
            requests.close()
            parent.wait()


def _start_parent() -> tuple[socket.socket, subprocess.Popen[bytes]]:
    requests, its_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with its_end:
        descriptor = its_end.fileno()
        parent = subprocess.Popen(
            [sys.executable, "-m", "support.preloaded", str(descriptor)],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, pass_fds=(descriptor,),
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        )  # fmt: skip
    return requests, parent


class Process:
    """A forked server, with the subset of `subprocess.Popen` that tests use."""

    def __init__(self, output: int, status: socket.socket) -> None:
        self.stdout = open(output, encoding="utf-8")  # noqa: SIM115 - whoever reads it does so until the process ends
        self._status = status
        (self.pid,) = NUMBER.unpack(status.recv(NUMBER.size))

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit status. Raises subprocess.TimeoutExpired."""
        if not wait([self._status], timeout):
            raise subprocess.TimeoutExpired("redraft", timeout or 0)
        (status,) = NUMBER.unpack(self._status.recv(NUMBER.size, socket.MSG_PEEK))
        return int(status)

    def poll(self) -> int | None:
        """Return the exit status, or None if the process is running."""
        return self.wait() if wait([self._status], 0) else None

    def send_signal(self, number: int) -> None:
        """Send a signal if the process is running."""
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self.send_signal(signal.SIGTERM)


def _tell(status: int, number: int) -> None:
    with suppress(OSError):  # The tests may have died; continue so that the children are killed too.
        os.write(status, NUMBER.pack(number))


def forked(requests: socket.socket) -> list[str]:
    """Fork for each request. Returns only in the child, with its arguments."""
    running: dict[int, int] = {}
    on_interrupt = signal.signal(signal.SIGINT, signal.SIG_IGN)  # Only tests and servers handle Ctrl-C.
    ended, its_end = socket.socketpair()  # One byte arrives per SIGCHLD.
    ended.setblocking(False)
    its_end.setblocking(False)
    signal.signal(signal.SIGCHLD, lambda _number, _frame: None)
    signal.set_wakeup_fd(its_end.fileno(), warn_on_full_buffer=False)
    while True:
        if ended in select.select([requests, ended], [], [])[0]:
            ended.recv(1 << 16)
            for pid, status in list(running.items()):
                found, code = os.waitpid(pid, os.WNOHANG)
                if found:
                    _tell(status, os.waitstatus_to_exitcode(code))
                    os.close(running.pop(pid))
            continue
        words, descriptors, _, _ = socket.recv_fds(requests, REQUEST_BYTES, 2)
        if not words:
            for pid in running:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
            os._exit(0)
        output, status = descriptors
        pid = os.fork()
        if not pid:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.dup2(output, sys.stdout.fileno())
            os.dup2(output, sys.stderr.fileno())
            requests.close()
            ended.close()
            its_end.close()
            os.closerange(sys.stderr.fileno() + 1, os.sysconf("SC_OPEN_MAX"))
            signal.signal(signal.SIGINT, on_interrupt)
            return list(json.loads(words))
        os.close(output)
        _tell(status, pid)
        running[pid] = status


if __name__ == "__main__":
    from redraft.__main__ import main
    from redraft.cli.main import load
    from redraft.server.startup import member_probe

    load(["server"])
    member_probe.LISTEN_SECONDS = 0  # Otherwise each bootstrap waits a second.
    gc.freeze()  # Garbage collection would trigger copy-on-write in every fork.
    sys.argv[1:] = forked(socket.socket(fileno=int(sys.argv[1])))
    trio._core._run._r.seed()  # Give each fork its own trio scheduling order.
    sys.exit(main())
