"""`redraft repair` keeps the keys of a corrupt image that it can prove current, and names the doubtful ones."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from redraft.cli.main import main
from support.sst_damage import HARMLESS, damage

OLD = {f"old{number}": f"value {number} " * 10 for number in range(200)}


class Case:
    """A node with the keys `OLD` in its first image file."""

    def __init__(self, open_node: Callable[..., Any], capsys: pytest.CaptureFixture[str], retained: int) -> None:
        self._open_node, self._capsys = open_node, capsys
        self.node = open_node(log_retain_entries=retained)
        self.image: Path = self.node.image.path
        database, pin = self.node.image.hold()
        with pin:
            database.set_options({"disable_auto_compactions": "true"})
        for key, value in OLD.items():
            self.node.call(b"SET", key.encode(), value.encode())
        self.first = self.flush()

    def run(self, *commands: str) -> list[Any]:
        return [self.node.call(*command.encode().split()) for command in commands]

    def flush(self, *commands: str) -> Path:
        """Return the newest file."""
        self.run(*commands)
        self.node.flush()
        return max(self.image.glob("*.sst"))

    def contents(self) -> dict[str, str]:
        keys = self.node.call(b"KEYS", b"*")
        return {key.decode(): self.node.call(b"GET", key).decode() for key in keys}

    def repair(self, file: Path, part: str, *options: str) -> str:
        """Stop the node, corrupt a file, repair the directory and start the node. Return the report."""
        self.expected = self.contents()
        self.node.close()
        damage(file, part)
        assert main(["repair", str(self.node.path), "--yes", *options]) == 0
        self.node = self._open_node()
        return self._capsys.readouterr().out

    def listed(self, status: str = "may-be-outdated") -> set[str]:
        file = self.node.path / "repair-keys.jsonl"
        rows = map(json.loads, file.read_text().splitlines() if file.exists() else ())
        return {row["key"] for row in rows if row["status"] == status}

    def wrong(self) -> set[str]:
        return {key for key, value in self.contents().items() if self.expected.get(key) != value}


Start = Callable[..., Case]


@pytest.fixture
def start(open_node: Callable[..., Any], capsys: pytest.CaptureFixture[str]) -> Start:
    return lambda retained=0: Case(open_node, capsys, retained)


@pytest.mark.parametrize("part", HARMLESS)
def test_corruption_outside_the_data_blocks_loses_nothing(start: Start, part: str) -> None:
    case = start()
    file = case.flush("SET old1 changed", "DEL old2", "SET new 1")
    report = case.repair(file, part)
    assert case.contents() == case.expected
    assert (file.name in report, "lost:" in report, "outdated" in report) == (True, False, False)


@pytest.mark.parametrize("name", ["CURRENT", "MANIFEST-*"])
@pytest.mark.parametrize("part", ["missing", "first byte", "half", "empty"])
def test_a_corrupt_manifest_loses_nothing(start: Start, name: str, part: str) -> None:
    case = start()
    case.flush("SET old1 changed", "DEL old2")
    case.flush("SET old1 again", "DEL old3")
    case.repair(max(case.image.glob(name)), part)
    assert (case.contents(), case.listed()) == (case.expected, set())


@pytest.mark.parametrize("mode", ["auto", "drop", "keep"])
def test_the_bloom_filter_identifies_the_keys_that_a_corrupt_block_changed(start: Start, mode: str) -> None:
    case = start()
    file = case.flush("SET old1 changed", "DEL old2", "SET old3 changed", "SET new 1")
    case.flush("SET old3 again")
    report = case.repair(file, "first byte", "--outdated", mode)
    doubtful = {"old1", "old2"}
    kept = {key: value for key, value in OLD.items() if mode == "keep" or key not in doubtful}
    assert case.contents() == kept | {"old3": "again"}
    assert (case.listed(), case.listed("lost")) == ((doubtful, set()) if mode == "keep" else (set(), doubtful))
    assert '"old2" of database 0' in report


@pytest.mark.parametrize("part", ["missing", "empty"])
@pytest.mark.parametrize("mode", ["auto", "drop"])
def test_a_key_deleted_in_a_lost_file_does_not_return_unreported(start: Start, part: str, mode: str) -> None:
    case = start()
    file = case.flush("SET old1 changed", "DEL old2")
    case.flush("SET old3 newer")
    case.repair(file, part, "--outdated", mode)
    assert case.wrong() == ({"old1", "old2"} if mode == "auto" else set()) <= case.listed()
    assert case.contents().keys() | case.listed("lost") == OLD.keys()
    assert "old3" not in case.listed() | case.listed("lost")


def test_newer_keys_survive_the_loss_of_an_older_file(start: Start) -> None:
    case = start()
    case.flush("SET old1 changed")
    assert f"{case.first.name} is missing" in case.repair(case.first, "missing")
    assert (case.contents(), case.listed()) == ({"old1": "changed"}, set())


@pytest.mark.parametrize("is_newest", [False, True])
@pytest.mark.parametrize("size", [1, 600_000])
def test_the_retained_log_replaces_recent_flushes(start: Start, size: int, *, is_newest: bool) -> None:
    case = start(retained=20)
    file = case.flush("INCR counter", "DEL old2", "APPEND old1 " + "x" * size)
    (case.run if is_newest else case.flush)("INCR counter")
    assert "no keys are lost" in case.repair(file, "missing")
    assert case.contents() == case.expected


def test_no_write_is_applied_twice_without_the_meta_record(start: Start) -> None:
    case = start(retained=10)
    padding = ["SELECT 1", *[f"SET padding{number} {'x' * 1000}" for number in range(12)], "SELECT 0"]
    file = case.flush(*padding, "INCR flushed", "INCR both", "SET reset 5", "INCR reset", "SET flushed 1 EX 0")
    case.run("INCR both", "INCR reset", "APPEND old1 x", "DEL old2")
    assert "meta record is lost" in case.repair(file, "last data")
    assert case.contents() == case.expected | {"both": "1"}
    assert case.listed() == {"flushed", "both"}


def test_an_image_without_any_meta_record_keeps_its_readable_keys(start: Start) -> None:
    case = start()
    case.repair(case.first, "last data")
    assert len(case.contents()) > 160
    assert not case.wrong()


def test_keys_written_after_flushall_survive_without_the_meta_record(start: Start) -> None:
    case = start()
    case.flush("FLUSHALL", *[f"SET new{number} {Random(number).randbytes(99).hex()}" for number in range(99)])
    file = max(each for each in case.image.glob("*.sst") if b"new7" in each.read_bytes())
    assert "whose database is unknown" in case.repair(file, "last data")
    assert len(case.contents()) > 70
    assert not case.wrong()


@pytest.mark.parametrize("size", [300_000, 600_000, 900_000])
def test_a_large_value_is_never_assembled_from_two_versions(start: Start, size: int) -> None:
    case = start()
    case.flush("SET large " + "a" * 600_000)
    parts = case.flush("SET large " + "b" * size)
    case.flush("SET new 1")
    case.repair(parts, "first byte", "--outdated", "keep")
    assert (case.contents(), case.listed("lost")) == (OLD | {"new": "1"}, {"large"})
