"""Backup and restore read their input as people type it, or refuse it and name the cause."""

from __future__ import annotations

import shlex
from argparse import ArgumentTypeError
from pathlib import Path

import pytest

from redraft.cli.backup.times import parse_time
from redraft.config.archive_location import BucketUrl, parse_location
from support.command_line import redraft


@pytest.mark.parametrize(
    "text",
    [
        "2026-12-24 17:30", " 2026-12-24  17:30:00 UTC", "2026-12-24t17:30:00.000z", "2026-12-24 17.30.00",
        "2026-12-24T18:30:00+01:00", "2026-12-24 18:30:00 +0100", "2026-12-24 9:30 UTC-8", "20261224T173000Z",
        "1798133400000", "1798133400", "@1798133400.0",
    ],
)  # fmt: skip
def test_spellings_of_one_time(text: str) -> None:
    assert parse_time(text) == 1_798_133_400_000


@pytest.mark.parametrize(
    "text",
    ["2026-12-24 17.30", "2026-12-24 17,30", "2026-12-24 17:30.15", "2026-12-24 17:30 CST", "2026-12-24+01:00", "",
     "2026-12-24 17-15"],
)  # fmt: skip
def test_ambiguous_times_are_refused(text: str) -> None:
    with pytest.raises(ArgumentTypeError):
        parse_time(text)


def test_locations() -> None:
    assert parse_location("S3://bucket/a/b/") == BucketUrl("bucket", "a/b")
    assert parse_location("file:///mnt/my%20backups") == Path("/mnt/my backups")
    assert parse_location("backups-17:30") == Path("backups-17:30")


@pytest.mark.parametrize(
    ("line", "status", "cause"),
    [
        ("backup list gs://bucket/x", 2, "gs:// URL is not supported"),
        ("backup list s3:/bucket", 2, "expected s3://BUCKET"),
        ("backup list s3://key:hunter2@bucket", 2, "AWS_ACCESS_KEY_ID"),
        ("backup list ''", 2, "is empty"),
        ("backup verify .", 1, "there is no backup"),
        ("backup --to '' --every 1", 2, "needs --follow"),
        ("backup --to '' --limit nan", 2, "not negative"),
        ("restore --from . --dir new", 1, "there is no backup"),
        ("restore --from . --dir ''", 2, "--dir is empty"),
        ("restore --from . --dir new --backup ''", 2, "--backup is empty"),
        ("restore --from . --dir new --match 'a*'", 2, "--match needs --into"),
        ("restore --from . --dir s3://bucket", 2, "not a URL"),
    ],
)
def test_unusable_input_is_refused_and_creates_nothing(
    line: str, status: int, cause: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    found, text = redraft(*shlex.split(line))
    assert (found, cause in text, "hunter2" in text, [*tmp_path.iterdir()]) == (status, True, False, []), text
