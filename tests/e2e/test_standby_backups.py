"""Copies of a standby's data claim only the writes up to its position in its source's stream."""

from __future__ import annotations

import json
import shutil
import time
from types import SimpleNamespace
from unittest import mock

import pytest

from redraft.cli.backup import standby_data
from redraft.cli.backup.coverage import coverage
from redraft.cli.backup.standby_data import maybe_source_complete_ms
from redraft.cli.backup.store import opened
from redraft.cli.backup.times import parse_time
from redraft.errors import StorageError
from redraft.testing import wait_until
from support.command_line import redraft, redraft_json
from support.processes import Server


def now_ms():
    return time.time_ns() // 1_000_000


@pytest.fixture(scope="module")
def lost_source(tmp_path_factory):
    """A standby with two shards, which was archived and backed up after it had lost its source."""
    path = tmp_path_factory.mktemp("standby")
    source = Server(path / "west")
    standby = Server(path / "east", "--initial-shards", "2", "--archive-log", str(path / "archive"))
    try:
        with source.wait_ready().client() as writer, standby.wait_ready().client() as reader:
            west, east = (f"127.0.0.1:{server.port}" for server in (source, standby))
            redraft_json("standby", "follow", west, "-a", east)
            wait_until(lambda: reader.info("storage")["archive_log_until_ms"])
            early_ms = now_ms()
            wait_until(lambda: writer.incr("count") and int(reader.get("count") or 0) >= 3)
            source.kill()
            lost_ms = now_ms()
            wait_until(lambda: reader.info("standby")["standby_state"] == "disconnected")
            taken = redraft_json("backup", "--to", path / "manual", "-a", east)
            exported = redraft_json("export", "--rdb", path / "dump.rdb", "-a", east)
            wait_until(lambda: reader.info("storage")["archive_log_until_ms"] > lost_ms + 1)
    finally:
        source.kill()
        standby.kill()
    return SimpleNamespace(path=path, early_ms=early_ms, lost_ms=lost_ms, taken=taken, exported=exported)


def assert_at_position(lost_source, reported):
    assert lost_source.early_ms - 1000 < parse_time(reported) <= lost_source.lost_ms


@pytest.mark.slow
@pytest.mark.parametrize("location", ["archive", "manual"])
@pytest.mark.parametrize("options", [(), ("--dry-run",), ("--partial",)])
def test_a_restore_reports_the_position(lost_source, tmp_path, location, options):
    restored = redraft_json("restore", "--from", lost_source.path / location, "--dir", tmp_path / "new", *options)
    assert restored["standby"]
    assert_at_position(lost_source, restored["until"])


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("options", [(), ("--dry-run",)])
def test_a_point_in_time_restore_reports_the_position_at_that_time(lost_source, tmp_path, options):
    restore = "restore", "--from", lost_source.path / "archive", *options
    latest = redraft_json(*restore, "--dir", tmp_path / "latest")["until"]
    assert redraft_json(*restore, "--dir", tmp_path / "late", "--at", lost_source.lost_ms + 1)["until"] <= latest
    early = redraft_json(*restore, "--dir", tmp_path / "early", "--at", lost_source.early_ms)["until"]
    assert parse_time(early) < min(lost_source.early_ms, parse_time(latest))


@pytest.mark.parametrize("location", ["archive", "manual"])
@pytest.mark.parametrize("verb", ["list", "verify"])
def test_a_listing_tells_the_position_from_the_restorable_range(lost_source, location, verb):
    listed = redraft_json("backup", verb, lost_source.path / location)
    assert parse_time(listed["restorable-until"]) > lost_source.lost_ms
    assert_at_position(lost_source, listed["complete-until"])
    assert f"acknowledged until {listed['complete-until']}" in redraft("backup", verb, lost_source.path / location)[1]


def test_a_backup_and_an_export_report_the_position(lost_source):
    assert_at_position(lost_source, lost_source.taken["until"])
    assert_at_position(lost_source, lost_source.exported["complete-until"])


def test_a_bucket_is_listed_without_reading_an_image(lost_source):
    with opened(str(lost_source.path / "manual")) as store:
        (covered,) = coverage(store, store.catalog().backups)
        assert (
            lost_source.early_ms < maybe_source_complete_ms(store, covered, may_download=False) <= lost_source.lost_ms
        )


def edited_backup(lost_source, tmp_path, **position):
    """A copy of the manual backup whose manifest has another `source_complete_ms`, or none as in 0.4.0."""
    location = shutil.copytree(lost_source.path / "manual", tmp_path / "edited")
    (manifest,) = location.glob("*.json")
    fields = json.loads(manifest.read_text())
    del fields["source_complete_ms"]
    manifest.write_text(json.dumps(fields | position))
    return location


def inspections(location, tmp_path):
    """The commands that report on a backup without restoring it."""
    return [("backup", "list", location), ("restore", "--from", location, "--dir", tmp_path / "new", "--dry-run")]


def test_a_manifest_of_an_older_release_is_intact_and_its_images_tell_the_position(lost_source, tmp_path):
    location = edited_backup(lost_source, tmp_path)
    assert_at_position(lost_source, redraft_json("backup", "list", location)["complete-until"])
    for words in inspections(location, tmp_path):
        assert_at_position(lost_source, redraft_json(*words)["until"])


def test_an_unreadable_image_fails_no_inspection_of_an_older_manifest(lost_source, tmp_path):
    with mock.patch.object(standby_data, "Image", side_effect=StorageError("unreadable")) as image:
        for words in inspections(edited_backup(lost_source, tmp_path), tmp_path):
            assert redraft(*words)[0] == 0
    assert image.call_count == 2


@pytest.mark.slow
def test_a_current_manifest_is_inspected_without_opening_an_image(lost_source, start, tmp_path):
    primary = start()
    primary.client().set("key", "value")
    redraft_json("backup", "--to", tmp_path / "primary", "-a", f"127.0.0.1:{primary.port}")
    is_standby = {tmp_path / "primary": False, lost_source.path / "manual": True, lost_source.path / "archive": True}
    with mock.patch.object(standby_data, "_state_of_images", side_effect=AssertionError):
        for location, expected in is_standby.items():
            for words in inspections(location, tmp_path):
                assert redraft_json(*words)["standby"] is expected


@pytest.mark.parametrize("options", [(), ("--partial",)])
def test_a_standby_without_a_complete_copy_has_no_time(lost_source, tmp_path, options):
    listing, dry_run = inspections(edited_backup(lost_source, tmp_path, source_complete_ms=0), tmp_path)
    for words in (listing, (*dry_run, *options)):
        assert redraft_json(*words)["until"] is None
        text = redraft(*words)[1]
        assert "has no complete copy of the source" in text
        assert "1970-" not in text
