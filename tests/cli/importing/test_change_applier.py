"""How replayed Redis commands are filtered, ordered and routed to shards."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.cli.importing.change_applier import ChangeApplier
from redraft.cli.importing.command_stream import Change
from redraft.cli.importing.replay_pipeline import ReplayPipeline
from redraft.cli.importing.selection import Selection


class Shards:
    """Two shards; the first owns the keys that start with `a`."""

    count = 2
    is_joined = False

    def __init__(self, done: list[Any]) -> None:
        self.done = done

    def index_of(self, key: bytes) -> int:
        return int(not key.startswith(b"a"))

    def key_in(self, index: int, name: bytes) -> bytes:
        return name

    def connect(self, index: int) -> Any:
        raise AssertionError("the fake pipelines never connect")


class Node:
    """The client that receives commands affecting all shards."""

    def __init__(self, done: list[Any]) -> None:
        self._done = done

    def __call__(self, *words: str | bytes) -> int:
        if words[0] != "SELECT":
            self._done.append(words)
        return 0

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        pass


@pytest.fixture
def done(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The executed commands, in order."""
    found: list[Any] = []
    pipelines: list[Any] = []

    def add(pipeline: Any, commands: list[Any], place: bytes) -> None:
        if pipeline not in pipelines:
            pipelines.append(pipeline)
        found.append([b" ".join([b"%d" % database, *argv]) for database, argv in commands])

    monkeypatch.setattr(ReplayPipeline, "add", add)
    return found


def apply(done: list[Any], selection: Selection, *lines: bytes) -> ChangeApplier:
    """Apply one change. Each command is a line that starts with its database number."""
    applier = ChangeApplier(lambda: Node(done), Shards(done), selection, print)  # type: ignore[arg-type]
    applier.apply(Change([(int(line[:1]), line[2:].split()) for line in lines], 0))
    return applier


def test_commands_are_split_by_shard_and_global_commands_act_as_barriers(done: list[Any]) -> None:
    lines = b"0 MSET a 1 b 2 aa 3", b"0 FLUSHALL", b"3 DEL a b", b"0 PUBLISH a b", b"0 SET b 1"
    applier = apply(done, Selection((), ()), *lines)
    assert done == [
        [b"0 SET a 1", b"0 SET aa 3"], [b"0 SET b 2"], (b"FLUSHALL",), [b"3 DEL a"], [b"3 DEL b", b"0 SET b 1"],
    ]  # fmt: skip
    assert (applier.failed_count, applier.queue.split) == (0, 2)


def test_unsupported_cross_shard_commands_are_reported(done: list[Any]) -> None:
    applier = apply(done, Selection((), ()), b"0 RENAME a aa", b"0 ARSET a 1 1 2", b"0 SWAPDB 0 1")
    assert done == [[b"0 RENAME a aa"]]
    assert applier.errors == [
        '"ARSET" "a" "1" …: ERR unknown command \'ARSET\': unsupported: redraft has no array type',
        '"SWAPDB" "0" "1": it affects data outside the selection, or several shards at once',
    ]


def test_only_selected_changes_are_applied(done: list[Any]) -> None:
    selection = Selection([(0, 0), (3, 5)], ["a*"])
    applier = apply(
        done, selection, b"0 SET a 1", b"0 SET b 1", b"1 SET a 1", b"3 DEL a b", b"0 RENAME aa b", b"1 FLUSHDB"
    )
    assert done == [[b"0 SET a 1", b"5 DEL a"]]
    assert applier.errors == ['"RENAME" "aa" "b": only some of its keys are selected']


def test_an_unsupported_command_is_ignored_if_its_keys_are_left_out(done: list[Any], capsys) -> None:
    ignored = b"0 ARSET b 0 a", *[b"0 FUTURE b a"] * 2, b"0 BLESS SET b NO-EVICT", b"0 ZMOVE b c MIN"
    reported = b"0 BLESS SET a NO-EVICT", b"0 ZMOVE b a MIN", b"0 FUTURE a b", b"0 FUTURE a b"
    applier = apply(done, Selection((), ["a*"]), *ignored, *reported)
    assert {each.subject: each.count for each in applier.obstacles} == {"BLESS": 1, "ZMOVE": 1, "FUTURE": 2}
    assert capsys.readouterr().out == 'warning: skipping the unknown command "FUTURE" where its first key is left out\n'


def test_a_move_of_several_elements_is_applied_unless_only_one_list_is_selected(done: list[Any]) -> None:
    lines = [b"0 LMOVEM %s LEFT RIGHT EXACTLY 2 BULK" % keys for keys in (b"a aa", b"b bb", b"b a")]
    applier = apply(done, Selection((), ["a*"]), *lines)
    assert done == [lines[:1]]
    assert {each.subject: each.count for each in applier.obstacles} == {"LMOVEM": 1}


def test_a_refused_script_without_keys_is_reported_whatever_keys_are_selected(done: list[Any]) -> None:
    applier = apply(done, Selection((), ["a*"], excluded_types=["set"]), b"0 EVAL script 0")
    assert applier.errors == ['"EVAL" "script" "0": a script may use keys of an excluded type']


def test_flush_commands_follow_the_database_mapping(done: list[Any]) -> None:
    apply(done, Selection([(0, 0), (3, 5)], ()), b"3 FLUSHDB", b"1 FLUSHDB", b"1 FLUSHALL")
    assert done == [(b"FLUSHDB",), (b"FLUSHDB",), (b"FLUSHDB",)]


def test_cross_database_commands_follow_the_database_mapping(done: list[Any]) -> None:
    lines = b"0 MOVE a 3", b"3 COPY a aa db 0 REPLACE", b"0 COPY a aa DB 1 REPLACE", b"1 MOVE a 0", b"1 MOVE a 2"
    applier = apply(done, Selection([(0, 4), (3, 5)], ()), *lines)
    assert done == [[b"4 MOVE a 5", b"5 COPY a aa db 4 REPLACE"]]
    assert [error.rpartition(": ")[2] for error in applier.errors] == ["only one of its databases is selected"] * 2


def test_a_resumed_import_never_rewinds_a_marker(done: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """The second shard is ahead. Rewinding its marker would make the next attempt apply changes twice."""
    monkeypatch.setattr(ReplayPipeline, "save_marker", lambda _, place: done.append(place))
    applier = ChangeApplier(lambda: Node(done), Shards(done), Selection((), ()), print, done=[10, 30])  # type: ignore[arg-type]
    applier.apply(Change([(0, [b"FLUSHDB"]), (0, [b"INCR", b"a"]), (0, [b"INCR", b"b"])], 20), b"20")
    assert done == [[b"0 INCR a"], b"20"], "the second shard would lose what it has done since FLUSHDB"
    applier.save_marker(b"30", 30)
    assert done[2:] == [b"30", b"30"]
