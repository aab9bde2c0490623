"""The ways to upgrade from a release. A scenario raises an exception if data or a tool does not survive."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

from redraft.cli.common.client import pairs
from redraft.errors import UserError
from redraft.levels import NEWEST, REDIS_8, TRANSACTIONS
from upgrade.dataset import Writer, assert_contents, populate, read_all
from upgrade.releases import CURRENT, Build, Node, Release, wait_for
from upgrade.transfers import Transfers

SCRIPT = "return redis.call('INCR', KEYS[1])"
REDIS_7_RESULTS, REDIS_8_RESULTS = (b"before", False), (b"after", True)
"""What `_changed_results` returns for writes logged below the feature level `REDIS_8`, and from it on."""


class Upgrade:
    """The nodes and files of one scenario."""

    def __init__(self, release: Release, old: Build, directory: Path) -> None:
        self._release, self._old, self._directory = release, old, directory
        self._sharding = ("--initial-shards", 3) if release.has_shards else ()
        self._old_results = REDIS_8_RESULTS if release.level >= REDIS_8 else REDIS_7_RESULTS
        self._nodes: list[Node] = []

    def close(self) -> None:
        """Kill all nodes."""
        for node in self._nodes:
            node.kill()

    def restart(self) -> None:
        """A crashed node's image and log open in the new version, and survive its own crash."""
        node = self._node().start(self._old, *self._sharding).wait_ready()
        assert node.status()["version"] == self._release.version
        for name in ("old", "new"):
            populate(node, f"{name}-image")
            node("SAVE")
            populate(node, f"{name}-log")
            results = _log_changed_commands(node, name)
            assert results == (self._old_results if name == "old" else REDIS_8_RESULTS), results
            expected = read_all(node)
            node.kill()
            assert_contents(node.start(CURRENT).wait_ready(), expected)
            assert _changed_results(node, name) == results
            _wait_for_level([node])

    def rolling(self) -> None:
        """Three nodes are upgraded one by one under load, while the new command line inspects them."""
        nodes = [self._node() for _ in range(3)]
        members = ",".join(f"{number}={node.address}" for number, node in enumerate(nodes, 1))
        options = ("--cluster-secret", "s", "--initial-cluster", members, "--election-timeout", 2000, *self._sharding)
        for node in nodes:
            node.start(self._old, *options)
        for node in nodes:
            node.wait_ready()
        populate(nodes[0], "before")
        expected = read_all(nodes[0])
        if self._release.has_shards:
            wait_for("the split", lambda: self._old.run("split", 1, "-a", nodes[0].address))
        with Writer(nodes) as writer, Transfers(nodes if self._release.level >= TRANSACTIONS else []) as transfers:
            for upgraded, node in enumerate(nodes):
                self._choose_leaders(nodes, upgraded)
                transfers.wait_for_progress()
                self._check_tools(nodes, upgraded)
                populate(nodes[0], f"mixed-{upgraded}")
                assert _log_changed_commands(nodes[0], f"mixed-{upgraded}") == self._old_results
                if self._release.has_shards:
                    assert nodes[0]("EVAL", SCRIPT, 1, f"data:script:{upgraded}") == 1
                expected = read_all(nodes[-1]) | expected
                # The first node is also rolled back once, which must work until the feature level rises.
                for build in (CURRENT,) if upgraded else (CURRENT, self._old, CURRENT):
                    node.stop()
                    assert_contents(node.start(build, *options).wait_ready(), expected)
            _wait_for_level(nodes)
            transfers.wait_for_progress()
        wait_for("all outcomes", lambda: not pairs(nodes[0]("REDRAFT", "TRANSACTIONS"))["count"])
        transfers.assert_atomic()
        for node in nodes:
            assert_contents(node, expected)
            writer.assert_applied_once(node)
            assert _log_changed_commands(node, node.address) == REDIS_8_RESULTS
        for shard in range(1, len(nodes[0]("REDRAFT", "SHARDS")) + 1):
            wait_for(f"equal replicas of shard {shard}", partial(_have_equal_digests, nodes, shard))
        self._old.run("status", "-a", nodes[0].address)

    def backup(self) -> None:
        """The release's backup and log archive verify and restore, and the new version continues both."""
        backups, archive, node = self._directory / "backups", self._directory / "archive", self._node()
        for name, build in (("old", self._old), ("new", CURRENT)):
            node.start(build, "--archive-log", archive, *self._sharding).wait_ready()
            _wait_for_archive(node)
            populate(node, name)
            results = _log_changed_commands(node, name)
            expected = read_all(node)
            build.run("backup", "--to", backups, "-a", node.address)
            _wait_for_archive(node)
            node.kill()
            for source in (backups, archive):
                restored = self._node()
                CURRENT.run("backup", "verify", source)
                CURRENT.run("restore", "--from", source, "--dir", restored.directory)
                assert_contents(restored.start(CURRENT).wait_ready(), expected)
                assert _changed_results(restored, name) == results
                assert _log_changed_commands(restored, "restored") == REDIS_8_RESULTS
                restored.kill()

    def _node(self) -> Node:
        self._nodes.append(Node(self._directory))
        return self._nodes[-1]

    def _choose_leaders(self, nodes: list[Node], upgraded: int) -> None:
        """Make each version lead the other: concurrently with several shards, alternately with one."""
        words = ("balance-leaders",) if self._release.has_shards else ("transfer-leader", 1 if upgraded == 2 else 3)
        wait_for(words[0], lambda: CURRENT.run(*words, "-a", nodes[0].address))

    def _check_tools(self, nodes: list[Node], upgraded: int) -> None:
        """Run the new command line at the first node and at the last, which is still old."""
        export = ("export", "--rdb", self._directory / "export.rdb")
        for node in (nodes[0], nodes[-1]) if upgraded else nodes[:1]:
            run = partial(_run_at, node)
            wait_for("a healthy cluster", partial(run, "health"))
            for name in ("status", "members", "table"):
                output = run(name)
                assert all(each.address in output for each in nodes), output
                assert "recover" not in output, output
            is_new = upgraded and node is nodes[0]
            output = run("transactions", status=0 if is_new else 4)
            assert ("node 3 did not answer" if is_new else "upgrade") in output, output
            if self._release.has_shards or (upgraded == 2 and node is nodes[0]):
                run(*export)
                assert b"data:before:counter" in export[2].read_bytes()
            else:
                output = run(*export, status=4)
                assert f"node 3 at {nodes[-1].address}" in output.partition("upgrade")[2], output


def _log_changed_commands(node: Node, name: str) -> tuple[bytes, bool]:
    """Send writes whose effects depend on the entry format, and return `_changed_results`."""
    string, queue = f"format:{name}:string", f"format:{name}:list"
    node("SET", string, "before")
    with suppress(UserError):
        node("SET", string, "after", "IFEQ", "before")
    node("RPUSH", queue, "only")
    node("EXPIRE", queue, 100_000)
    node("LMOVE", queue, queue, "LEFT", "RIGHT")
    return _changed_results(node, name)


def _changed_results(node: Node, name: str) -> tuple[bytes, bool]:
    """The string, and whether the list has kept its TTL."""
    return node("GET", f"format:{name}:string"), node("TTL", f"format:{name}:list") > 0


def _run_at(node: Node, *words: object, status: int = 0) -> str:
    return CURRENT.run(*words, "-a", node.address, status=status)


def _wait_for_level(nodes: list[Node]) -> None:
    wait_for("the newest feature level", lambda: all(node.status()["feature-level"] == NEWEST for node in nodes))


def _wait_for_archive(node: Node) -> None:
    now_ms = time.time() * 1000

    def is_archived() -> bool:
        found = re.search(rb"archive_log_until_ms:(\d+)", node("INFO", "storage"))
        return found is not None and int(found[1]) > now_ms

    wait_for("the archive to catch up", is_archived)


def _have_equal_digests(nodes: list[Node], shard: int) -> bool:
    return len({pairs(node("REDRAFT", "DIGEST", shard))["digest"] for node in nodes}) == 1
