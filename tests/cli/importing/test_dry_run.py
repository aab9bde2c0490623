"""A dry run lists every obstacle with its count, and ends as the import would."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from redraft.cli.importing.obstacles import MAX_SUBJECTS, Kind, Obstacles
from redraft.rdb.module_values import prefix
from redraft.rdb.payload import crc64
from redraft.rdb.writer import string
from redraft.shard.entry import pack
from support.command_line import redraft
from support.processes import Connection, free_port

ARRAY, TEXT = b"\x1c\x00\x00", b"\x00\x01v"
FOREIGN = prefix("SomeGraph", 1) + b"\x00"


def key(name, body):
    return body[:1] + string(name.encode()) + body[1:]


def write(path, *records, commands=()):
    data = b"REDIS0017" + b"".join(records) + b"\xff"
    data += crc64(data).to_bytes(8, "little")
    path.write_bytes(data + b"".join(pack(tuple(line.encode().split())) for line in commands))
    return path


def dry_run(*words):
    status, output = redraft("import", *words, "--dry-run", "--json")
    assert output.startswith("{"), output
    report = json.loads(output.splitlines()[0])
    return status, {each["subject"]: each["count"] for each in report["obstacles"]}


@pytest.fixture
def target(server):
    with closing(Connection(server.port)) as connection:
        assert connection("FLUSHALL") == b"OK"
        yield connection, ("-a", f"127.0.0.1:{server.port}")


def test_every_unsupported_type_is_counted(tmp_path):
    path = write(tmp_path / "f", key("a", ARRAY), key("t", TEXT), key("g", FOREIGN), key("b", ARRAY))
    assert dry_run(path) == (1, {"array": 2, "SomeGraph": 1})
    assert dry_run(path, "--exclude-type", "somegraph", "--exclude", "b") == (1, {"array": 1})
    assert dry_run(path, "--exclude-type", "SomeGraph", "--exclude-type", "array") == (0, {})
    for flags in (("-a", f"127.0.0.1:{free_port()}"), ("--dry-run",)):
        status, output = redraft("import", path, *flags)
        assert status == 1
        assert '2 keys have the unsupported type array, such as "a"' in output
        assert "--exclude-type array --exclude-type SomeGraph" in output


def test_values_that_cannot_be_decoded_are_counted(tmp_path):
    repeated = b"\x02\x02\x01m\x01m"
    path = write(tmp_path / "f", key("a", repeated), key("t", TEXT), key("b", repeated))
    assert dry_run(path) == (4, {"duplicate member in a collection": 2})


@pytest.mark.slow
def test_a_dry_run_predicts_the_commands_and_libraries_that_fail(tmp_path, target):
    connection, address = target
    commands = [
        "APPEND t more", "RENAME t u", *["ZMOVE a b MIN"] * 11, "SET k v NEWOPTION", "BLESS SET u NO-EVICT",
        "FT.CREATE i SCHEMA shape GEOSHAPE",
    ]  # fmt: skip
    path = write(tmp_path / "f", b"\xf5" + string(b"#!js name=x\n"), key("t", TEXT), commands=commands)
    status, obstacles = dry_run(path, *address)
    assert connection("DBSIZE") == 0
    (library,) = (subject for subject in obstacles if subject.startswith("function library"))
    failed = {"ZMOVE": 11, "SET": 1, "BLESS": 1, "FT.CREATE": 1}
    assert (status, obstacles) == (4, {library: 1, **failed})
    status, output = redraft("import", path, *address, "--json")
    report = json.loads(output.splitlines()[0])
    assert (status, report["undone-by-name"], report["errors"]) == (4, failed, [library])


def test_a_dry_run_checks_the_target_that_it_names(tmp_path, target):
    connection, address = target
    path = write(tmp_path / "f", key("t", TEXT), b"\xfe\x20", key("t", TEXT))
    connection("SET", "own", "1")
    status, (occupied, missing) = dry_run(path, *address)
    assert (status, "1 key in database 0" in occupied, "no database 32" in missing) == (2, True, True)
    assert dry_run(path, *address, "--db", "0", "--existing", "keep") == (0, {})
    assert dry_run(path) == (0, {})
    status, output = redraft("import", path, "--dry-run", "-a", f"127.0.0.1:{free_port()}")
    assert (status, "the target is not checked" in output) == (0, True)
    assert redraft("import", path, "--dry-run", "--db", "0:1", "--db", "32:1")[0] == 2


@pytest.mark.slow
def test_a_dry_run_knows_that_a_flush_would_reach_the_keys_of_the_target(tmp_path, target):
    connection, address = target
    path = write(tmp_path / "f", commands=["SET a 1", "FLUSHALL"])
    connection("SET", "own", "1")
    assert dry_run(path, *address, "--existing", "replace") == (4, {"FLUSHALL": 1})
    assert connection("KEYS", "*") == [b"own"]


def test_the_number_of_subjects_is_bounded():
    obstacles = Obstacles()
    for number in range(MAX_SUBJECTS + 5):
        obstacles.add(Kind.COMMAND, str(number))
    assert [(each.subject, each.count) for each in obstacles][MAX_SUBJECTS:] == [("others", 5)]


@pytest.mark.slow
def test_a_database_to_which_a_key_only_moves_may_have_keys(tmp_path, target):
    connection, address = target
    connection("SELECT", "3")
    connection("SET", "own", "1")
    assert dry_run(write(tmp_path / "f", commands=["SET a 1", "MOVE a 3"]), *address) == (0, {})
    assert dry_run(write(tmp_path / "f", commands=["SET a 1", "MOVE a 99"]), *address)[0] == 2


def test_a_target_that_refuses_the_user_fails_a_dry_run(tmp_path, target):
    words = "import", write(tmp_path / "f"), *target[1], "--user", "nobody", "--password", "wrong"
    assert redraft(*words, "--dry-run")[0] == redraft(*words)[0] != 0


def test_sets_with_member_ttls_are_not_a_reason_to_exclude_all_sets(tmp_path):
    status, output = redraft("import", write(tmp_path / "f", key("s", b"\x23" + bytes(9))), "--dry-run")
    assert (status, "set with member TTLs" in output, "--exclude-type" in output) == (1, True, False)
