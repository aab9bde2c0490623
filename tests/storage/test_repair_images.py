"""`redraft repair` keeps the keys of a corrupt image that it can prove current, and names the doubtful ones."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from redraft.cli.main import main
from redraft.server.persistence.image_state import point_of
from redraft.storage.image import ImageWriter
from redraft.storage.sst.table import Table
from support.sst_damage import HARMLESS, damage

pytestmark = pytest.mark.slow

OLD = {f"old{number}": f"value {number} " * 10 for number in range(200)}
NEW = [f"SET new{number} {Random(number).randbytes(99).hex()}" for number in range(99)]


def qualified(database: int, key: str) -> str:
    return f"{database}/{key}" if database else key


class Case:
    """A node with the keys `OLD` in its first image file."""

    def __init__(
        self, open_node: Callable[..., Any], capsys: pytest.CaptureFixture[str], retained: int, **settings: object
    ) -> None:
        self._open_node, self._capsys = partial(open_node, **settings), capsys
        self.node = self._open_node(log_retain_entries=retained)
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
        """Return the newest file with records."""
        self.run(*commands)
        self.node.flush()
        return max(each for each in self.image.glob("*.sst") if Table(each).is_ingested)

    def contents(self) -> dict[str, str]:
        found = {}
        for number in (2, 1, 0):
            _, keys = self.run(f"SELECT {number}", "KEYS *")
            found |= {qualified(number, key.decode()): self.node.call(b"GET", key).decode() for key in keys}
        return found

    def repair(self, file: Path, part: str, *options: str, missing: str = "") -> str:
        """Stop the node, corrupt a file, repair the directory and start the node. Return the report."""
        self.expected = self.contents()
        self.node.close()
        damage(file, part)
        if missing:
            max(self.image.glob(missing)).unlink()
        assert main(["repair", str(self.node.path), "--yes", *options]) == 0
        self.node = self._open_node()
        return self._capsys.readouterr().out

    def listed(self, status: str = "may-be-outdated") -> set[str]:
        file = self.node.path / "repair-keys.jsonl"
        rows = map(json.loads, file.read_text().splitlines() if file.exists() else ())
        return {qualified(row["database"], row["key"]) for row in rows if row["status"] == status}

    def wrong(self) -> set[str]:
        return {key for key, value in self.contents().items() if self.expected.get(key) != value}


Start = Callable[..., Case]


@pytest.fixture
def start(open_node: Callable[..., Any], capsys: pytest.CaptureFixture[str]) -> Start:
    return lambda retained=0, **settings: Case(open_node, capsys, retained, **settings)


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
    file = case.flush("FLUSHALL", *NEW)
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


@pytest.mark.parametrize("command", ["FLUSHDB", "FLUSHALL", "SWAPDB 0 2"])
@pytest.mark.parametrize("part", ["last data", "missing"])
@pytest.mark.parametrize("retained", [0, 150])
@pytest.mark.parametrize("is_cleaned", [True, False])
def test_flushed_and_misplaced_keys_are_listed_without_the_meta_record(
    start: Start, command: str, part: str, retained: int, *, is_cleaned: bool
) -> None:
    case = start(retained)
    case.flush("SELECT 2", "SET flushed 1")
    if not is_cleaned:  # as after a crash
        case.node.image.drop_generations = lambda generations, has_rows: None
    report = case.repair(case.flush(command, *NEW), part)
    if retained:
        assert (case.contents(), case.listed("unverified")) == (case.expected, set())
    else:
        assert case.wrong() <= case.listed() | case.listed("unverified")
        assert "lost: shard 1's keys" in report or "the whole image is discarded" in report


@pytest.mark.parametrize("mode", ["auto", "drop"])
@pytest.mark.parametrize("is_newest", [False, True])
def test_keys_are_listed_if_the_manifest_and_a_file_are_lost(start: Start, mode: str, *, is_newest: bool) -> None:
    case = start()
    file = case.flush("SET old1 changed", "DEL old2")
    (case.run if is_newest else case.flush)("SET old3 newer")
    assert "unverified: " in case.repair(file, "missing", "--outdated", mode, missing="MANIFEST-*")
    assert case.wrong() == ({"old1", "old2"} if mode == "auto" else set())
    assert case.contents().keys() - case.listed("unverified") == {"old3"}


def test_an_old_part_count_does_not_truncate_a_newer_value(start: Start) -> None:
    case = start()
    case.flush("SET large " + "a" * 300_000)
    case.flush("SET large " + "b" * 900_000)
    case.repair(sorted(case.image.glob("*.sst"))[-2], "missing", missing="MANIFEST-*")
    assert (case.contents(), case.listed("lost")) == (OLD, {"large"})


@pytest.mark.parametrize("mode", ["auto", "keep"])
def test_doubts_follow_the_keys_through_the_replay(start: Start, mode: str) -> None:
    case = start()
    file = case.flush("SET old1 changed", "SET old2 changed", "SET old3 changed", "SET counter 5")
    case.flush("SET other 1")
    case.run("RENAME old1 other", "APPEND old2 x", "SET old3 again", "APPEND old4 x", "INCR counter", "SWAPDB 0 1")
    case.repair(file, "first byte", "--outdated", mode)
    assert case.wrong() == {"1/other", "1/old2", "1/counter"}
    assert case.listed() == case.wrong() | {"1/old1"}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("part", ["last data", "missing"])
def test_the_log_replays_without_the_stored_number_of_databases(start: Start, part: str) -> None:
    case = start(databases=32)
    case.run("SELECT 20", "SET far 1")
    case.repair(case.first, part)
    assert case.run("SELECT 20", "GET far")[1] == b"1"


def test_an_internal_command_is_replayed_even_if_an_argument_equals_a_key(start: Start) -> None:
    case = start()
    file = case.flush("SET return 1", "SELECT 1", *NEW, "SELECT 0")
    (digest,) = case.run("SCRIPT LOAD return")
    case.repair(file, "last data")
    assert case.run(f"SCRIPT EXISTS {digest.decode()}") == [[1]]


def random_writes(random: Random) -> Iterator[str]:
    for _ in range(random.choice((3, 40))):
        key, other = (f"old{random.randrange(30)}" for _ in range(2))
        value, number = random.randbytes(random.choice((2, 400))).hex(), random.randrange(3)
        common = [f"SET {key} {value}", f"APPEND {key} {value}", f"DEL {key}", f"SETNX {key} 1", f"SELECT {number}"]
        moves = [f"RENAME {key} {other}", f"MOVE {key} {number}", f"COPY {key} {other} DB {number}"]
        rare = ["FLUSHDB", f"SWAPDB 0 {number}", f"APPEND {key} {value[0] * 300_000}"]
        yield random.choice(common * 9 + moves * 4 + rare)


@pytest.mark.parametrize("seed", range(12))
def test_every_wrong_key_is_listed(start: Start, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    random = Random(seed)
    case, has_spacers = start(random.choice((0, 10, 60))), random.random() < 0.5
    monkeypatch.setattr(ImageWriter, "_needs_spacer", lambda writer: has_spacers)
    for _ in range(random.randrange(1, 6)):
        case.flush(*random_writes(random))
        if random.random() < 0.2:
            database, pin = case.node.image.hold()
            with pin:
                database.compact_range(None, None)
    case.run(*random_writes(random))
    file = random.choice(sorted(case.image.glob("*.sst"))[-4:])
    part, mode = random.choice(("first byte", "last data", "half", "missing")), random.choice(("auto", "keep", "drop"))
    report = case.repair(file, part, "--outdated", mode, missing=random.choice(("", "", "MANIFEST-*")))
    assert case.wrong() <= case.listed() | case.listed("unverified")
    is_loss_reported = any(text in report for text in ("lost: ", "unverified: ", "may be outdated: "))
    assert is_loss_reported or case.contents() == case.expected


def test_a_repaired_image_has_no_saved_search_indexes(start: Start) -> None:
    case = start()
    case.node.node.shards[0].flusher.new_stamp = lambda: "saved"
    file = case.flush("SET old1 changed")
    assert point_of(case.image, case.node.image.meta()).stamp == "saved"
    case.repair(file, "missing")
    assert point_of(case.image, case.node.image.meta()).stamp == ""
