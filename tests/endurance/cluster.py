"""The nodes, gateways and standby, with users, TLS, an archive and small disks, and what an operator does to them."""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import redis
from chaos.verdict import LOG_WORDS
from small_disks.mounts import mounted

from endurance.links import HOST, Links
from redraft.testing import wait_until
from support.certificates import Authority
from support.processes import Server, free_port
from support.shims import build_shim

NODES, SHARDS = 5, 8
REPLACEMENT = NODES + 1
GATEWAYS, STANDBY, RESTORED = (7, 8), 9, 10
STANDBY_SHARDS = 2
PASSWORD = "endurance"
ONCE_SECONDS = 120
SETTLE_SECONDS = 600
CONFIGURATION = f"""
bind {HOST}
tls-cluster yes
cluster-secret endurance-peers
"""
MEMBER_CONFIGURATION = f"""
once-window {ONCE_SECONDS}
masteruser admin
masterauth {PASSWORD}
user default off
user admin on >{PASSWORD} ~* &* +@all
user app on >{PASSWORD} ~app:* +@all -@admin
"""


class Cluster(ExitStack):
    """Leaving the context kills the nodes, saves their logs and unmounts their disks."""

    def __init__(self, directory: Path, cache_mb: int) -> None:
        super().__init__()
        self.directory, self.archive = directory, directory / "archive"
        self.ports, self._announced = ({node: free_port() for node in range(1, RESTORED + 1)} for _ in range(2))
        self.servers: dict[int, Server] = {}
        """The processes that should be running."""
        self.members = list(range(1, NODES + 1))
        self.full_copies = 0
        """Those that the standby has logged when it last stopped."""
        self.problems: list[str] = []
        self.archive_gaps = 0
        """Those that stopped nodes have logged. A small disk limits how far the archiver may lag."""
        self._authority = Authority(directory / "tls")
        self.client_options = {**self._authority.client_options(), "password": PASSWORD}
        self._configuration, self._gateway_configuration = directory / "redraft.conf", directory / "gateway.conf"
        self._configuration.write_text(f"{CONFIGURATION}{MEMBER_CONFIGURATION}value-cache-size {cache_mb}mb\n")
        self._gateway_configuration.write_text(CONFIGURATION)
        self._shim = build_shim("slow_fsync", directory)
        assert self._shim, "the disk faults need a C compiler"

    @property
    def serving(self) -> list[int]:
        """The nodes that applications connect to, whether they run or not."""
        return [*self.members, *GATEWAYS]

    def bootstrap(self, disk_mb: int, file_system: str, delay_seconds: float) -> None:
        targets = {self._announced[node]: port for node, port in self.ports.items()}
        self.links = self.enter_context(closing(Links(targets, delay_seconds)))
        for node in range(1, REPLACEMENT + 1):
            self.enter_context(mounted(self.disk(node), disk_mb, file_system))
        self.enter_context(mounted(self.disk(STANDBY), 2 * disk_mb, file_system))
        self.callback(self.kill_all)
        members = ",".join(f"{node}={self._address(node)}" for node in range(1, NODES + 1))
        for node in range(1, NODES + 1):
            self.start(node, "--node-id", str(node), "--initial-cluster", members, "--initial-shards", str(SHARDS))
        self.start(STANDBY, "--initial-shards", str(STANDBY_SHARDS))
        self.wait_healthy()
        for gateway in GATEWAYS:
            self.start(gateway)

    def disk(self, node: int) -> Path:
        return self.directory / f"n{node}"

    def _address(self, node: int) -> str:
        return f"{HOST}:{self._announced[node]}"

    def start(self, node: int, *options: str) -> None:
        if is_gateway := node in GATEWAYS:
            options += "--gateway", ",".join(map(self._address, self.members))
        elif node <= REPLACEMENT:
            options += "--archive-log", str(self.archive)
        server = Server(
            self.disk(node) / "data", "--tls-port", str(self.ports[node]), "--announce-address", self._address(node),
            *self._authority.options(f"n{node}"), *options,
            config=self._gateway_configuration if is_gateway else self._configuration,
            env={"LD_PRELOAD": str(self._shim), "SLOW_FSYNC_FILE": str(self._fsync_file(node))},
        )  # fmt: skip
        self.servers[node] = server
        server.wait_ready()

    def _fsync_file(self, node: int) -> Path:
        return self.directory / f"n{node}.fsync"

    def set_fsync(self, node: int, text: str) -> None:
        """Delay a node's fsyncs by `text` microseconds, or block them with "HANG"."""
        (new := self.directory / "new.fsync").write_text(text)
        new.replace(self._fsync_file(node))

    def kill(self, node: int) -> None:
        server = self.servers.pop(node)
        if (status := server.process.poll()) is not None:
            self.problems.append(f"node {node} exited by itself with status {status}")
        server.kill()
        self.problems += [f"node {node}: {line}" for line in server.lines if any(word in line for word in LOG_WORDS)]
        self.archive_gaps += server.output.count("point-in-time restore is unavailable")
        self.full_copies += server.output.count("standby: copying all data")
        with (self.directory / f"n{node}.log").open("a") as log:
            print(server.output, file=log)

    def kill_all(self) -> None:
        for node in list(self.servers):
            self.kill(node)

    def isolate(self, node: int) -> None:
        self.links.isolate(self.ports[node], self.servers[node].process.pid)

    def _connect(self, node: int) -> redis.Redis:
        options = {"username": "admin", "protocol": 3, "decode_responses": True, "socket_timeout": SETTLE_SECONDS}
        return redis.Redis(HOST, self.ports[node], **options, **self.client_options)

    def ask(self, node: int, *words: object) -> Any:
        with self._connect(node) as client:
            return client.execute_command(*words)

    def administer(self, *words: object, node: int = 1) -> None:
        """Run a subcommand of `redraft`."""
        files = self.client_options
        _redraft(
            *words, "-a", f"rediss://admin:{PASSWORD}@{HOST}:{self.ports[node]}", "--cacert", files["ssl_ca_certs"],
            "--cert", files["ssl_certfile"], "--key", files["ssl_keyfile"],
        )  # fmt: skip

    def wait_healthy(self) -> None:
        deadline = time.monotonic() + SETTLE_SECONDS
        while True:
            try:
                return self.administer("health")
            except ChildProcessError:
                if time.monotonic() > deadline or any(each.process.poll() for each in self.servers.values()):
                    raise
            time.sleep(2)

    def replace(self, node: int) -> None:
        self.kill(node)
        self.start(REPLACEMENT, "--join", self._address(1))
        self.members[self.members.index(node)] = REPLACEMENT
        self.administer("replace", node, REPLACEMENT)

    def set_replicas(self, count: int) -> None:
        def is_placed() -> bool:
            return all(len(each["replicas"]) == count for each in self.ask(1, "REDRAFT", "SHARDS") if each["slots"])

        self.administer("config", "set", "replicas", count)
        wait_until(is_placed, f"the shards do not have {count} replicas", SETTLE_SECONDS, interval_seconds=1)

    def follow(self) -> None:
        """Returns when the standby has caught up."""
        sources = ",".join(f"rediss://{self._address(node)}" for node in self.members[:2])
        self.administer("standby", "follow", sources, "--timeout", SETTLE_SECONDS, node=STANDBY)

    def detach_standby(self) -> None:
        """Let it catch up, and make it writable."""
        began = time.monotonic()

        def has_all() -> bool:
            waited = time.monotonic() - began
            return 0 <= self.ask(STANDBY, "INFO", "standby")["standby_lag_seconds"] < waited

        wait_until(has_all, "the standby does not catch up", SETTLE_SECONDS, interval_seconds=1)
        self.administer("standby", "promote", "--force", "--no-fence", node=STANDBY)

    def unblock_clients(self) -> None:
        """End their blocking commands as a timeout would."""
        for node in self.servers.keys() & self.serving:
            with self._connect(node) as client:
                for each in client.client_list():
                    if "b" in each["flags"]:
                        client.client_unblock(each["id"])

    def check_replicas(self) -> None:
        """Compare each shard's replicas at one index."""
        for shard in self.ask(1, "REDRAFT", "SHARDS"):

            def has_converged(shard: dict[str, Any] = shard) -> bool:
                digests = [self.ask(node, "REDRAFT", "DIGEST", shard["id"]) for node in shard["replicas"]]
                if len({each["applied-index"] for each in digests}) > 1:
                    return False
                assert [each["digest"] for each in digests] == [digests[0]["digest"]] * 3, (shard, digests)
                return True

            wait_until(has_converged, f"the replicas of shard {shard['id']} have not converged", SETTLE_SECONDS)

    def restore(self) -> None:
        """Replace the whole cluster by one node that is restored from the archive."""
        now_ms = time.time() * 1000

        def is_archived() -> bool:
            return any(self.ask(node, "INFO", "storage")["archive_log_until_ms"] > now_ms for node in self.members)

        wait_until(is_archived, "the archive lacks the last writes", SETTLE_SECONDS)
        self.kill_all()
        _redraft("backup", "verify", self.archive)
        _redraft("restore", "--from", self.archive, "--dir", self.disk(RESTORED) / "data")
        self.start(RESTORED)


def _redraft(*words: object) -> None:
    command = [sys.executable, "-m", "redraft", *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=3 * SETTLE_SECONDS, check=False)
    if done.returncode:
        raise ChildProcessError(f"redraft {words[0]} exited with status {done.returncode}: {done.stdout}{done.stderr}")
