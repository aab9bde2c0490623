"""A Redis replica and a standby cluster, which follow the cluster through its faults and must end equal to it."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from random import Random
from typing import Any

from chaos.network import Network
from chaos.nodes import START_SECONDS, Nodes
from chaos.settings import AT_START
from chaos.verdict import bad_lines
from redraft.commands.replication import DIVERGED
from redraft.rdb import payload
from redraft.shard.interceptors import pack_calls
from redraft.testing import wait_until
from support.effects import comparable
from support.processes import Connection, RedisServer, ReplyError

STANDBY_NODES, STANDBY_SHARDS = 3, 3
CATCH_UP_SECONDS, PIPELINE_KEYS = 180, 200
DATABASES = "--databases", max(AT_START["databases"], key=int)


class Followers:
    """Both listen on the loopback interface, and reach the nodes as clients do."""

    def __init__(self, source: Nodes, redis_program: str, seed: int) -> None:
        self._source, self._program, self._random = source, redis_program, Random(seed)
        (directory := source.directory / "followers").mkdir()
        self._standby = Nodes(STANDBY_NODES, directory, Network(), *DATABASES, shards=STANDBY_SHARDS)
        self._redis_log, self._kills = directory / "redis.log", 0
        self._resources, self._is_over = ExitStack(), threading.Event()
        self._thread = threading.Thread(target=self._disturb, daemon=True)

    def start(self) -> None:
        """Wait for their first copies, and then keep killing nodes of the standby. Raises TimeoutError."""
        self._resources.callback(self._standby.close)
        self._standby.start_all()
        options = *DATABASES, "--logfile", str(self._redis_log), "--propagation-error-behavior", "panic"
        self._redis = RedisServer(self._standby.directory / "redis", *options, program=self._program)
        self._resources.callback(self._redis.stop)
        addresses = ",".join("{}:{}".format(*self._source.places[each]) for each in self._source.serving)

        def follows() -> bool:
            return bool(self._standby.ask(1, "REDRAFT", "STANDBY", "FOLLOW", addresses, seconds=START_SECONDS) == b"OK")

        wait_until(follows, "the standby refuses to follow", START_SECONDS, interval_seconds=1)
        self._move_replica()
        wait_until(self._are_following, "a first copy is missing", CATCH_UP_SECONDS, interval_seconds=1)
        self._thread.start()
        self._resources.callback(self._stop_disturbing)

    def close(self) -> None:
        """End their processes."""
        self._resources.close()

    def _ask_redis(self, *words: Any) -> Any:
        with closing(Connection(self._redis.port)) as connection:
            return connection(*words)

    def _is_replica_linked(self) -> bool:
        return "master_link_status:up" in str(self._ask_redis("INFO", "replication"))

    def _are_following(self) -> bool:
        return self._is_replica_linked() and "standby_state:following" in str(self._standby.ask(1, "INFO", "standby"))

    def _move_replica(self) -> None:
        """Redis knows one address, whose node may have been removed."""
        if not self._is_replica_linked():
            self._ask_redis("REPLICAOF", *map(str, self._source.places[self._random.choice(self._source.serving)]))

    def _disturb(self) -> None:
        random, standby = self._random, self._standby
        while not self._is_over.wait(random.uniform(8, 20)):
            self._move_replica()
            standby.look_for_surprises()
            for node in filter(standby.runs, random.sample(standby.ids, random.choice((1, 1, 1, STANDBY_NODES)))):
                standby.kill(node)
                self._kills += 1
            self._is_over.wait(random.uniform(0, 3))
            standby.start_all()

    def _stop_disturbing(self) -> None:
        self._is_over.set()
        self._thread.join()

    def violations(self, tell: Callable[[str], None]) -> list[str]:
        """Compare them with the source, after its load has stopped."""
        self._stop_disturbing()
        standby, found = self._standby, list[str]()
        if self._redis.process.poll() is not None:
            return [f"the Redis replica has ended: see {self._redis_log}"]
        self._move_replica()
        found += self._differences("the standby", standby.places[1], tell)
        found += self._differences("the Redis replica", ("127.0.0.1", self._redis.port), tell)
        standby.look_for_surprises()
        logs = "".join(standby.log(each).read_text(errors="replace") for each in standby.ids)
        # A full copy would hide these.
        failed = [line for line in logs.splitlines() if DIVERGED.removeprefix("ERR ") in line]
        copies = logs.count("standby: copying all data"), self._redis_log.read_text().count("Full resync from")
        tell(f"{self._kills} standby nodes killed; full copies: {copies[0]} by the standby, {copies[1]} by Redis")
        return found + [f"standby: {each}" for each in standby.surprises + bad_lines(standby) + failed]

    def _differences(self, name: str, place: tuple[str, int], tell: Callable[[str], None]) -> list[str]:
        found = [f"{name} or its source does not answer"]

        def is_equal() -> bool:
            with suppress(OSError, EOFError, ReplyError):
                wanted, own = _contents(*self._source.places[self._source.ids[0]]), _contents(*place)
                keys = sorted(key for key in wanted | own if wanted.get(key) != own.get(key))
                found[:] = [f"{name} differs from its source in {len(keys)} keys, such as {keys[:5]}"] if keys else []
                if not keys:
                    tell(f"{name} has the source's {len(wanted):,} keys")
            return not found

        with suppress(TimeoutError):
            wait_until(is_equal, name, CATCH_UP_SECONDS, interval_seconds=1)
        return found


def _contents(host: str, port: int) -> dict[bytes, Any]:
    """The values and deadlines in database 0, the only one that the load uses. Raises ReplyError."""
    with closing(Connection(port, host)) as connection:

        def ask(calls: list[tuple[bytes, bytes]]) -> list[Any]:
            connection.send(pack_calls(calls))
            for reply in (replies := [connection.read() for _ in calls]):
                if isinstance(reply, ReplyError):
                    raise reply
            return replies

        [keys], found = ask([(b"KEYS", b"*")]), {}
        for some in (keys[at : at + PIPELINE_KEYS] for at in range(0, len(keys), PIPELINE_KEYS)):
            rows = zip(some, *(ask([(name, key) for key in some]) for name in (b"DUMP", b"PEXPIRETIME")), strict=True)
            found |= {key: (comparable(payload.load(data), has_times=False), time) for key, data, time in rows if data}
        return found
