"""Backups in a bucket, with a client that has the few calls of Amazon's library that are used."""

from __future__ import annotations

import sys
import zlib
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from redraft.cli.backup import bucket
from redraft.cli.backup.bucket import opened
from redraft.cli.backup.store import FORMAT, Backup, LogWriter, ShardCopy
from redraft.errors import UserError
from redraft.ids import Index, Term
from redraft.raft.messages import Entry
from redraft.server.snapshot_files import File


class Client:
    """Keeps its objects in memory."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.fetched: list[str] = []

    def get_paginator(self, name: str) -> Client:
        assert name == "list_objects_v2"
        return self

    def paginate(self, *, Bucket: str, Prefix: str) -> Iterator[dict[str, Any]]:
        if Bucket != "ours":
            raise ClientError("no such bucket")
        for key, data in sorted(self.objects.items()):
            if key.startswith(Prefix):
                yield {"Contents": [{"Key": key, "Size": len(data)}]}

    def download_file(self, bucket: str, key: str, path: str) -> None:
        self.fetched.append(key)
        Path(path).write_bytes(self.objects[key])

    def upload_file(self, path: str, bucket: str, key: str) -> None:
        self.objects[key] = Path(path).read_bytes()

    def delete_object(self, *, Bucket: str, Key: str) -> None:
        del self.objects[Key]


class ClientError(Exception):
    """As botocore's."""


class Boto3Error(Exception):
    """As boto3's: what `upload_file` makes of a ClientError."""


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Client:
    client = Client()
    library, core, errors = ModuleType("boto3"), ModuleType("botocore"), ModuleType("botocore.exceptions")
    library.client = lambda name: client  # type: ignore[attr-defined]
    errors.ClientError = errors.BotoCoreError = ClientError  # type: ignore[attr-defined]
    own_errors = ModuleType("boto3.exceptions")
    own_errors.Boto3Error = Boto3Error  # type: ignore[attr-defined]
    for module in (library, core, errors, own_errors):
        monkeypatch.setitem(sys.modules, module.__name__, module)
    return client


def take(place: str, name: str, *contents: bytes) -> list[File]:
    """Put a backup of one shard with these files there; those that were new."""
    files = [File(f"{len(data)}.sst", len(data), zlib.crc32(data)) for data in contents]
    with opened(place, makes=True) as store:
        new = [file for file in files if not store.has(1, file)]
        for file in new:
            store.add(1, file, [contents[files.index(file)]])
        store.finish(Backup(FORMAT, name, 5, "", "id", [ShardCopy(1, 3, 1, 5, files)], File("config", 0, 0)))
    return new


def test_a_later_run_finds_what_is_in_the_bucket_and_reads_only_what_it_needs(client: Client) -> None:
    assert len(take("s3://ours/some/where", "a", b"one", b"three")) == 2
    assert [file.size for file in take("s3://ours/some/where", "b", b"three", b"seven..")] == [7]
    assert all(key.startswith("some/where/") for key in client.objects)
    assert client.fetched == []
    with opened("s3://ours/some/where") as store:
        first, second = store.backups()
        assert [file.size for file in second.shards[0].files] == [5, 7]
        assert all(store.is_whole(1, file) for file in second.shards[0].files)
        assert len(client.fetched) == 4
        store.remove([first])
    assert sorted(key.split("-")[0] for key in client.objects) == [
        "some/where/b.json", "some/where/files/1/5.sst", "some/where/files/1/7.sst",
    ]  # fmt: skip
    client.objects[next(key for key in client.objects if "7.sst" in key)] = b"damaged"
    with opened("s3://ours/some/where") as store:
        assert [store.is_whole(1, file) for file in second.shards[0].files] == [True, False]


def test_entries_are_added_by_one_run_after_the_other(client: Client) -> None:
    for index in (4, 5, 6):
        with opened("s3://ours") as store:
            writer = LogWriter(store, 1)
            if not writer.next:
                writer.begin_at(Index(4))
            writer.add([Entry(Index(index), Term(1), data=b"x" * index)])
    with opened("s3://ours") as store:
        assert [entry.index for entry in store.entries(1, 5)] == [5, 6]


def test_two_who_follow_for_a_moment_take_nothing_from_each_other(client: Client) -> None:
    """The one who is to end does not know yet, and adds to what he has written."""

    def entry(index: int) -> Entry:
        return Entry(Index(index), Term(1), data=b"x" * index)

    with opened("s3://ours") as old, opened("s3://ours") as new:
        ending = LogWriter(old, 1)
        ending.begin_at(Index(4))
        ending.add([entry(4), entry(5)])
        new.mirror.look()  # type: ignore[attr-defined]
        begun = LogWriter(new, 1)
        begun.add([entry(6), entry(7)])
        ending.add([entry(6)])
    with opened("s3://ours") as store:
        assert [each.index for each in store.entries(1, 4)] == [4, 5, 6, 7]


def test_of_a_log_that_is_followed_for_long_only_the_last_segment_is_kept_here(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bucket, "SEGMENT_BYTES", 1)
    with opened("s3://ours") as store:
        writer = LogWriter(store, 1)
        writer.begin_at(Index(1))
        for index in range(1, 5):
            writer.add([Entry(Index(index), Term(1), data=b"x" * 100_000)])
        paths = store.segments(1)
        assert len(paths) == 4
        assert [path.stat().st_blocks > 0 for path in paths] == [False, False, False, True]
        assert [entry.index for entry in store.entries(1, 1)] == [1, 2, 3, 4]


def test_what_the_bucket_refuses_is_said(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(UserError, match="s3://theirs/x: no such bucket"), opened("s3://theirs/x"):
        pass
    monkeypatch.setitem(sys.modules, "boto3", None)
    with pytest.raises(UserError, match="pip install 'redraft\\[s3\\]'"), opened("s3://ours"):
        pass


def test_folders_of_a_console_and_names_that_lead_elsewhere_are_passed_over(client: Client, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_bytes(b"mine")
    take("s3://ours/x", "a", b"one")
    for key in (f"x/{victim}", f"x/{'../' * 20}{str(victim)[1:]}", "x/log/", "x/"):
        client.objects[key] = b""
        with opened("s3://ours/x") as store:
            assert victim.read_bytes() == b"mine"
            assert [backup.name for backup in store.backups()] == ["a"]
            assert not LogWriter(store, 1).next


def test_an_upload_that_is_refused_is_said(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: str) -> None:
        raise Boto3Error("Access Denied")

    monkeypatch.setattr(client, "upload_file", refuse)
    with pytest.raises(UserError, match="s3://ours: Access Denied"):
        take("s3://ours", "a", b"one")


def test_entries_that_are_fetched_again_after_damage_can_be_read(client: Client) -> None:
    entries = [Entry(Index(index), Term(1)) for index in range(1, 8)]
    with opened("s3://ours/log", makes=True) as store:
        writer = LogWriter(store, 1)
        writer.begin_at(Index(1))
        writer.add(entries[:3])
        writer.add(entries[3:])
    (key,) = [key for key in client.objects if key.endswith("0001")]
    client.objects[key] = b"\xff" + client.objects[key][1:]
    with opened("s3://ours/log", makes=True) as store:
        LogWriter(store, 1).add(entries)
    with opened("s3://ours/log", makes=True) as store:
        assert (list(store.entries(1, 1)), list(store.damage_of_log())) == (entries, [])
