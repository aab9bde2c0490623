"""A subcommand exits with 0 only if it did its job."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from redraft.cli import main
from redraft.ids import FIRST_SHARD_GROUP, Index, Term
from redraft.raft.messages import SnapshotMeta
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity
from redraft.storage.log_store import LogStore
from support.processes import Server


def make_compacted_node(path: Path, *, unfinished: bool = False) -> None:
    """A node whose log starts after entry 10, and whose image directory is empty."""
    with DataDirectory(path, NodeIdentity(FORMAT, 1, "c1", unfinished=unfinished)) as directory:
        store = LogStore(directory.log_path)
        store.restore(FIRST_SHARD_GROUP, SnapshotMeta(Index(10), Term(1)))
        store.close()
        directory.image_path(FIRST_SHARD_GROUP).mkdir(parents=True)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("check perf --seconds nan", "not a positive number"),
        ("check perf --seconds inf", "not a positive number"),
        ("top --every 0", "not a positive number"),
        ("top --tls --key client.key", "--key needs --cert"),
        ("changes --from -1", "non-negative"),
        ("cluster create 127.0.0.1:1 127.0.0.1:2 --replicas 1", "needs --shards 2 or more"),
        ("local --dir ''", "name is empty"),
        ("local --dir s3://bucket", "is a URL"),
        ("local --dir new -- redraft.conf", "not a config file"),
        ("recover --dir a --to '' --yes", "name is empty"),
        ("recover --dir a --dir ./a --to b --yes", "given twice"),
        ("recover --dir a --dir b --to a/new --yes", "must be outside"),
        ("log dump ''", "name is empty"),
        ("log dump a --from 9 --to 3", "greater than --to"),
        ("log dump a --limit -1", "non-negative"),
        ("image dump a --db -1", "non-negative"),
        ("completion csh", "invalid choice"),
    ],
)
def test_arguments_that_cannot_be_honoured_are_refused(
    redraft: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, line: str, cause: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("socket.create_connection", Mock(side_effect=AssertionError("must not connect")))
    monkeypatch.setattr("redraft.cli.commands.local.make_plan", Mock(side_effect=AssertionError("must not start")))
    done = redraft(*shlex.split(line))
    assert (done.status, done.out, [*tmp_path.iterdir()]) == (2, "", [])
    assert cause in done.err


def test_a_lost_image_is_not_reported_as_empty(redraft: Callable[..., Any], path: Path) -> None:
    make_compacted_node(path)
    emptied = redraft("image", "dump", path)
    assert emptied.status == 1
    assert "entries 1 to 10 are in neither" in emptied.out
    shutil.rmtree(path / "shard-1")
    assert redraft("image", "dump", path) == emptied
    assert "compacted up to entry 10" in redraft("log", "dump", path, "--from", 5).err


def test_an_interrupted_restore_is_not_dumped_as_complete(redraft: Callable[..., Any], path: Path) -> None:
    make_compacted_node(path, unfinished=True)
    for kind in ("log", "image"):
        done = redraft(kind, "dump", path)
        assert (done.status, "restore was interrupted" in done.err) == (1, True)


def test_a_directory_of_nodes_is_not_taken_for_a_node_or_a_new_cluster(redraft: Callable[..., Any], path: Path) -> None:
    make_compacted_node(path / "n5")
    for words in (("log", "dump"), ("image", "dump"), ("recover", "--dir")):
        done = redraft(*words, path)
        assert (done.status, f"these are: {path / 'n5'}" in done.err) == (1, True)
    assert "give its size with --nodes" in redraft("local", "--dir", path, "--port", 0).err


@pytest.mark.parametrize(("command", "status"), [("log", 0), ("recover", 141), ("rebalance", 141), ("health", 141)])
def test_a_closed_pipe_is_success_only_for_listings(monkeypatch: pytest.MonkeyPatch, command: str, status: int) -> None:
    monkeypatch.setattr(main, "_run", Mock(side_effect=BrokenPipeError))
    monkeypatch.setattr(main, "os", Mock())
    assert main.main([command]) == status


@pytest.fixture
def server(path: Path) -> Iterator[Server]:
    """A node on a newly formatted volume."""
    (path / "lost+found").mkdir(parents=True)
    server = Server(path, "--scan-order", "key").wait_ready()
    yield server
    server.kill()


@pytest.mark.slow
def test_changes_reads_to_the_end_of_the_log_and_not_beyond(redraft: Callable[..., Any], server: Server) -> None:
    words = ("changes", "--json", "-a", f"127.0.0.1:{server.port}")
    with server.client() as client:
        client.set("large", b"x" * 1_100_000)
    last = redraft(*words).records[-1]
    assert last["commands"][0]["argv"][1] == "large"
    assert redraft(*words, "--from", last["index"] + 1) == (0, "", "")
    for more in ((), ("--follow",)):
        done = redraft(*words, "--from", 1000, *more)
        assert (done.status, "beyond the log" in done.err) == (4, True)


@pytest.mark.slow
def test_split_needs_no_warning_and_a_scan_survives_it(redraft: Callable[..., Any], server: Server) -> None:
    keys = {b"key:%d" % number for number in range(100)}
    with server.client() as client:
        client.mset(dict.fromkeys(keys, 1))
        cursor, found = client.scan(0)
        done = redraft("split", 1, "--json", "-a", f"127.0.0.1:{server.port}")
        assert (done.status, len(done.records), "CROSSSLOT" in done.err) == (0, 1, False)
        while cursor:
            cursor, more = client.scan(cursor)
            found += more
    assert {*found} == keys
    assert "given twice" in redraft("replicas", 1, 1, 1, "-a", f"127.0.0.1:{server.port}").err


@pytest.mark.slow
def test_a_backup_through_a_gateway_is_taken_from_the_members(redraft: Callable[..., Any], tmp_path: Path) -> None:
    secret = ("--cluster-secret", "s" * 20)
    with ExitStack() as stack:
        member = Server(tmp_path / "member", "--bootstrap", "--initial-shards", "2", *secret).wait_ready()
        stack.callback(member.kill)
        gateway = Server(tmp_path / "gateway", "--gateway", f"127.0.0.1:{member.port}", *secret).wait_ready()
        stack.callback(gateway.kill)
        address = f"127.0.0.1:{gateway.port}"
        assert redraft("backup", "--to", tmp_path / "backups", "-a", address).status == 0
        assert redraft("backup", "verify", tmp_path / "backups").status == 0
        assert redraft("export", "--rdb", tmp_path / "dump.rdb", "-a", address).status == 0


@pytest.mark.slow
def test_a_restore_advises_a_new_archive_location(redraft: Callable[..., Any], server: Server, tmp_path: Path) -> None:
    assert redraft("backup", "--to", tmp_path / "backups", "-a", f"127.0.0.1:{server.port}").status == 0
    done = redraft("restore", "--from", tmp_path / "backups", "--dir", tmp_path / "restored")
    assert done.status == 0
    assert "archive-log, point it to a new directory" in done.out.partition("start it with")[0]
