"""Scripts on real servers: client libraries that use them, and stopping a busy script."""

from __future__ import annotations

from pathlib import Path
from threading import Thread
from typing import Any

import pytest
import redis

from support.processes import Connection, ReplyError, Server

ENDLESS = "while true do end"


@pytest.fixture
def server(tmp_path: Path) -> Any:
    started = Server(tmp_path, "--busy-reply-threshold", "100").wait_ready()
    yield started
    started.kill()


def wait_busy(connection: Connection) -> ReplyError:
    """Poll until the server replies BUSY."""
    while True:
        reply = connection("GET", "k")
        if isinstance(reply, ReplyError):
            return reply


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("call", ["EVAL", "EVAL_RO"])
def test_an_endless_script_can_be_killed(server: Server, call: str) -> None:
    answers = []
    caller = Connection(server.port)
    script = Thread(target=lambda: answers.append(caller(call, ENDLESS, 0)))
    script.start()
    other = Connection(server.port)
    assert str(wait_busy(other)).startswith("BUSY Redis is busy running a script.")
    assert other("SCRIPT", "KILL") == b"OK"
    script.join()
    assert str(answers[0]).startswith("ERR Script killed by user with SCRIPT KILL...")
    assert other("SET", "k", "v") == b"OK"
    assert str(other("SCRIPT", "KILL")).startswith("NOTBUSY ")


@pytest.mark.slow
def test_a_slow_read_only_script_that_had_to_wait_gets_its_reply(server: Server) -> None:
    caller, other = Connection(server.port), Connection(server.port)
    caller.send(b"SET k v\r\nINFO keyspace\r\nEVAL_RO '%b' 0\r\n" % ENDLESS.encode())  # INFO waits for the write
    wait_busy(other)
    assert other("SCRIPT", "KILL") == b"OK"
    assert str([caller.read() for _ in range(3)][-1]).startswith("ERR Script killed by user")


@pytest.mark.slow
def test_a_transaction_rejected_with_busy_is_discarded(server: Server) -> None:
    caller, other = Connection(server.port), Connection(server.port)
    script = Thread(target=lambda: caller("EVAL", ENDLESS, 0))
    script.start()
    wait_busy(other)
    assert other("MULTI") == b"OK"
    assert str(other("GET", "k")).startswith("BUSY ")
    assert str(other("EXEC")).startswith("EXECABORT Transaction discarded because of: BUSY ")
    assert other("SCRIPT", "KILL") == b"OK"
    script.join()
    assert other("GET", "k") is None


@pytest.mark.slow
def test_a_script_that_has_written_cannot_be_killed_but_the_server_can_stop(server: Server) -> None:
    caller = Connection(server.port)
    script = Thread(target=lambda: caller("EVAL", "redis.call('SET', 'k', 'v') " + ENDLESS, 0))
    script.start()
    other = Connection(server.port)
    wait_busy(other)
    assert str(other("SCRIPT", "KILL")).startswith("UNKILLABLE ")
    assert str(other("SHUTDOWN")).startswith("BUSY ")
    other.send(b"SHUTDOWN NOSAVE\r\n")
    assert server.wait() == 0
    script.join()


@pytest.mark.slow
def test_a_signal_stops_a_server_whose_script_never_ends(server: Server) -> None:
    caller = Connection(server.port)
    script = Thread(target=lambda: caller("EVAL", "redis.call('SET', 'k', 'v') " + ENDLESS, 0))
    script.start()
    wait_busy(Connection(server.port))
    assert server.stop() == 0
    script.join()


def test_redis_py_locks_work(server: Server) -> None:
    client = server.client()
    lock = client.lock("resource", timeout=10)
    assert lock.acquire(blocking=False)
    assert not client.lock("resource").acquire(blocking=False)
    assert lock.extend(5)
    assert lock.reacquire()
    lock.release()
    with pytest.raises(redis.exceptions.LockError):
        lock.release()
    assert client.lock("resource").acquire(blocking=False)
