"""Reserves ports, so that parallel test processes never get the same one."""

from __future__ import annotations

import fcntl
import os
import random
import socket
import tempfile
from contextlib import ExitStack
from functools import cache
from pathlib import Path

MAX_ATTEMPTS = 100_000


def free_port(count: int = 1) -> int:
    """Reserve a free port, or the first of `count` consecutive ones, for programs that cannot pick their own.

    Both it and the Redis cluster bus port (10000 higher) lie below the ephemeral range (32768 and up). It stays
    reserved until `release_port` or the end of this process, because it is unbound whenever its node is down. Raises
    OSError if none is free.
    """
    claims, problem = _claims(), "all are reserved"
    for _ in range(MAX_ATTEMPTS):
        port = random.SystemRandom().randrange(12_000, 22_000 - count)
        ports = range(port, port + count)
        if not _given_ports.isdisjoint(ports):
            continue
        with ExitStack() as stack:
            try:
                fcntl.lockf(claims, fcntl.LOCK_EX | fcntl.LOCK_NB, count, port)
                for each in ports:
                    stack.enter_context(socket.socket()).bind(("127.0.0.1", each))
            except OSError as error:
                problem = str(error)
                fcntl.lockf(claims, fcntl.LOCK_UN, count, port)
                continue
        _given_ports.update(ports)
        return port
    raise OSError(f"found no free port on 127.0.0.1: {problem}")


def release_port(port: int) -> None:
    """End the reservation of a port."""
    fcntl.lockf(_claims(), fcntl.LOCK_UN, 1, port)
    _given_ports.discard(port)


_given_ports: set[int] = set()


@cache
def _claims() -> int:
    """Open the per-user lock file. Locking byte N reserves port N."""
    return os.open(Path(tempfile.gettempdir()) / f"redraft-ports-{os.getuid()}", os.O_WRONLY | os.O_CREAT, 0o600)
