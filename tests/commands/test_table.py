"""Invariants of the command table (tests/oracle compares its declarations with Redis's).

This includes connection and server commands, which share the table.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any

import pytest
from upgrade.releases import RELEASES

from redraft.assembly.commands import TABLE
from redraft.commands import errors
from redraft.commands.command import FLAGS, Command, Kind, all_categories
from redraft.commands.described import entry
from redraft.commands.key_finders import StreamsFinder, numkeys_at
from redraft.commands.table import CommandTable, command, container
from redraft.commands.traits import BY_NODE, NOT_IN_REDIS, SPECULATIVE
from redraft.errors import CommandError
from redraft.levels import NEWEST
from redraft.resp.budget import ReplyBudget
from support.processes import RedisServer
from support.shell import RealShell

DATA_COMMANDS_BY_RELEASE = {"07d0ed81": 320}
"""How many data commands and subcommands the latest release declares."""
GROUPS = {
    "bitmap", "cluster", "connection", "generic", "geo", "hash", "hyperloglog", "list", "pubsub", "scripting", "server",
    "sentinel", "set", "sorted-set", "stream", "string", "transactions", "json", "search",
    "bf", "cf", "cms", "topk", "tdigest", "timeseries", "vector_set",
}  # fmt: skip

EVERY = [each for declared in TABLE for each in (declared, *declared.subcommands.values())]


def for_each(commands):
    """Make one test of a check on many commands; a pytest case for each would cost far more than the check."""

    def decorate(check):
        def test():
            assert commands
            for declared in commands:
                print(declared.name)  # the last line of a failure's output
                check(declared)

        return test

    return decorate


def names(commands: Iterable[Command]) -> list[str]:
    return [each.name for each in commands]


# Declaration invariants.


def test_groups_match_redis() -> None:
    assert {"connection", "generic", "server", "string", "transactions"} <= {each.group for each in EVERY} <= GROUPS
    assert len(EVERY) > 100


@for_each(EVERY)
def test_a_declaration_has_all_command_docs_fields(declared: Command) -> None:
    assert declared.summary
    assert declared.summary[0].isupper() or declared.summary[0].isdigit()
    assert not declared.summary.endswith("."), "a summary is no sentence"
    assert declared.summary == declared.summary.strip()
    assert declared.complexity
    parts = declared.since.split(".")
    assert len(parts) == 3
    assert all(part.isdigit() for part in parts)


@for_each(EVERY)
def test_flags_and_categories_match_redis(declared: Command) -> None:
    assert declared.flags <= set(FLAGS)
    assert declared.categories <= set(all_categories())
    found = declared.acl_categories()
    assert len(found) == len(set(found))
    assert ("fast" in found) != ("slow" in found)
    assert ("write" in found) == ("write" in declared.flags)


@for_each(EVERY)
def test_a_kind_follows_from_the_flags(declared: Command) -> None:
    expected = {"write": Kind.DATA_WRITE, "readonly": Kind.DATA_READ}
    if declared.name == "pfcount":  # caches its result in the value
        expected["readonly"] = Kind.DATA_WRITE
    if BY_NODE in declared.traits:
        expected = {}
    if SPECULATIVE in declared.traits:  # a script's effects are known only after it runs
        assert declared.kind is Kind.DATA_WRITE
        return
    assert declared.kind == next((kind for flag, kind in expected.items() if flag in declared.flags), Kind.SESSION)
    assert declared.denies_oom == ("denyoom" in declared.flags)
    assert not declared.denies_oom or declared.kind is Kind.DATA_WRITE


WITH_KEYS = [each for each in EVERY if each.has_keys and "no_mandatory_keys" not in each.flags]


@for_each(WITH_KEYS)
def test_key_positions_fit_the_minimum_arity_and_have_access_flags(declared: Command) -> None:
    argc = abs(declared.arity)
    argv = [b"name", *(b"1" for _ in range(argc - 1))]
    if isinstance(declared.find_keys, StreamsFinder):
        argv[-3] = b"STREAMS"
    positions = declared.key_positions(argv)
    assert positions
    assert all(0 < position < argc for position in positions)
    assert positions == sorted(positions)
    assert declared.key_access
    first_words = [access.split()[0] for access in declared.key_access.split(";")]
    assert set(first_words) <= {"RO", "RW", "OW", "RM"}
    if declared.kind is Kind.DATA_READ:
        assert set(first_words) == {"RO"}


INTERNAL = (
    "reap", "evict", "databases", "thresholds", "waiter", "unblock", "script", "forget", "functions", "unload",
    "receipt", "seal", "unseal", "give", "receive", "bulk", "bring", "own", "decline", "clear", "settle",
    "generations", "usage", "prepare", "commit", "abort", "store", "wait-add", "wait-remove", "wait-retry",
    "wait-share", "apply", "adopt",
    "series",
    "pin-script", "clear-library", "reap-from", "reap-unlocked", "index", "expect-indexes", "drop-index", "alias",
)  # fmt: skip
INTERNAL_READS = (
    "wait-place",
    "wait-skips", "has-script", "get-script", "get-functions", "get-receipt", "fetch", "locate", "evaluate", "draw",
    "check-read", "search", "replication-state", "records", "portion",
    "series-head", "series-query",
)  # fmt: skip


def test_a_new_data_command_needs_a_level_that_no_release_has() -> None:
    """A released node cannot execute a new command. `level` defaults to the first level, so it is easily forgotten."""
    release = RELEASES[-1]
    data_commands = [each for each in TABLE.with_subcommands() if each.kind is not Kind.SESSION]
    allowed = [each for each in data_commands if each.level <= release.level]
    assert len(allowed) == DATA_COMMANDS_BY_RELEASE[release.commit], "declare a new command's `level` (levels.py)"


def test_a_write_that_redis_lacks_declares_its_events() -> None:
    """The events of the other writes are compared with Redis's."""
    additions = [each for each in TABLE.with_subcommands() if NOT_IN_REDIS in each.traits]
    assert additions
    assert [each.name for each in additions if each.kind is Kind.DATA_WRITE and not each.events] == []


def test_writes_declare_their_keys_unless_listed_as_exceptions() -> None:
    """Routing and WATCH use key positions. Only whole-database writes and scripts may have none."""
    writes = [each for each in EVERY if each.kind is Kind.DATA_WRITE and SPECULATIVE not in each.traits]
    with_keys = ("evict", "store", "adopt", "wait-remove", "wait-retry", "series")
    internal = {f"redraft|{name}" for name in INTERNAL if name not in with_keys}
    keyless = {"flushall", "flushdb", "swapdb", "ft.create", "ft.dropindex", *internal}
    keyless |= {"ft.alter", "ft.aliasadd", "ft.aliasupdate", "ft.aliasdel"}
    assert {each.name for each in writes if each not in WITH_KEYS} == keyless


@for_each(EVERY)
def test_a_handler_takes_a_context_and_arguments(declared: Command) -> None:
    if declared.handler is None:
        assert declared.subcommands, "only a container may do nothing by itself"
    else:
        assert len(inspect.signature(declared.handler).parameters) == 2


@for_each(EVERY)
def test_arity_limits_the_argument_count(declared: Command) -> None:
    least = abs(declared.arity)
    assert declared.accepts(least)
    assert not declared.accepts(least - 1)
    assert declared.accepts(least + 1) == declared.accepts(least + 100) == (declared.arity < 0)
    assert least >= (2 if "|" in declared.name or (declared.subcommands and declared.handler is None) else 1)


@for_each(list(TABLE))
def test_command_lookup_is_case_insensitive(declared: Command) -> None:
    argv = [b"x"] * (abs(declared.arity) - 1)
    if declared.subcommands:
        argv = []
    for name in (declared.name, declared.name.upper(), declared.name.title(), declared.name.swapcase()):
        assert TABLE.maybe_get(name.encode()) is declared
        assert TABLE.find(name.encode()) is declared
        if declared.accepts(1 + len(argv)):
            assert TABLE.lookup([name.encode(), *argv]) is declared
    for sub in declared.subcommands.values():
        words = [*sub.name.encode().split(b"|"), *([b"x"] * (abs(sub.arity) - 2))]
        for cased in (words, [word.upper() for word in words], [word.title() for word in words]):
            assert TABLE.lookup_logged(cased) is sub
        assert TABLE.find(sub.name.encode()) is TABLE.find(sub.name.upper().encode()) is sub


# Looking commands up.


@pytest.mark.parametrize(
    ("argv", "text"),
    [
        ([b"GET"], "ERR wrong number of arguments for 'get' command"),
        ([b"gEt", b"a", b"b"], "ERR wrong number of arguments for 'get' command"),
        ([b"OBJECT", b"encoding"], "ERR wrong number of arguments for 'object|encoding' command"),
        ([b"nosuch"], "ERR unknown command 'nosuch', with args beginning with: "),
        ([b"nosuch", b"a", b"b c"], "ERR unknown command 'nosuch', with args beginning with: 'a' 'b c' "),
        ([b""], "ERR unknown command '', with args beginning with: "),
        ([b"x" * 200], f"ERR unknown command '{'x' * 128}', with args beginning with: "),
        (
            [b"nosuch", b"y" * 200, b"z"],
            f"ERR unknown command 'nosuch', with args beginning with: '{'y' * 128}' ",
        ),
        (
            [b"nosuch", b"y" * 100, b"z" * 100, b"a"],
            f"ERR unknown command 'nosuch', with args beginning with: '{'y' * 100}' '{'z' * 25}' ",
        ),
        ([b"OBJECT", b"nosuch"], "ERR unknown subcommand 'nosuch'. Try OBJECT HELP."),
        ([b"oBject", b"noSuch", b"k"], "ERR unknown subcommand 'noSuch'. Try OBJECT HELP."),
        ([b"OBJECT", b"x" * 200], f"ERR unknown subcommand '{'x' * 128}'. Try OBJECT HELP."),
        ([b"OBJECT|ENCODING", b"k"], "ERR unknown command 'OBJECT|ENCODING', with args beginning with: 'k' "),
        ([b"no\0such", b"a\0b"], "ERR unknown command 'no', with args beginning with: 'a' "),
        ([b"n\xff"], "ERR unknown command 'n\xff', with args beginning with: "),
    ],
)
def test_unknown_commands_get_the_redis_error(argv: list[bytes], text: str) -> None:
    with pytest.raises(CommandError) as caught:
        TABLE.lookup(argv)
    assert caught.value.text == text


@pytest.mark.redis_server
def test_real_redis_returns_the_expected_errors(redis_server: RedisServer) -> None:
    real = RealShell(redis_server.port)
    marks = test_unknown_commands_get_the_redis_error.pytestmark  # type: ignore[attr-defined]
    for argv, text in marks[0].args[1]:
        assert real.error(*argv) == text
    real.close()


def test_a_wrong_number_of_arguments_in_the_log_is_counted_as_a_rejected_call() -> None:
    table = CommandTable(TABLE)
    for look_up in (table.lookup_logged, table.lookup, table.lookup_forwarded, table.lookup_logged):
        with pytest.raises(CommandError):
            look_up([b"GET"])
    get = table.maybe_get(b"get")
    assert get is not None
    assert (get.statistics.rejected_calls, get.statistics.calls) == (2, 0)


def test_a_copied_table_has_its_own_counters() -> None:
    table = CommandTable(TABLE)
    assert names(table) == names(TABLE)
    for ours, original in zip(table, TABLE, strict=True):
        assert ours is not original
        assert entry(ours)[:6] == entry(original)[:6]
        assert names(ours.subcommands.values()) == names(original.subcommands.values())
        assert not set(map(id, ours.subcommands.values())) & set(map(id, original.subcommands.values()))


# Declaring.


@pytest.fixture
def table(monkeypatch: pytest.MonkeyPatch) -> CommandTable:
    """A private table that receives the test's declarations."""
    empty = CommandTable()
    monkeypatch.setattr("redraft.commands.table.TABLE", empty)
    return empty


def declare(name: str = "X", arity: int = 1, flags: str = "", **more: Any) -> None:
    command(name, arity, flags, group="server", since="1.0.0", summary="Do", **more)(lambda context, argv: None)


@pytest.mark.usefixtures("table")
@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        ({"flags": "write nosuch"}, "unknown flags"),
        ({"flags": "write readonly"}, "both write and readonly"),
        ({"arity": 0}, "arity 0"),
        ({"access": "RW update"}, "key access without keys"),
        ({"name": "NOSUCH SUB"}, "nosuch is not declared"),
    ],
)
def test_an_invalid_declaration_is_rejected(arguments: dict[str, Any], complaint: str) -> None:
    with pytest.raises(ValueError, match=complaint):
        declare(**arguments)


def test_a_name_is_declared_once(table: CommandTable) -> None:
    declare("X")
    with pytest.raises(ValueError, match="x is declared twice"):
        declare("X")
    assert len(table) == 1


def test_a_sub_command_is_found_through_its_container(table: CommandTable) -> None:
    container("BOX", -2, group="server", since="1.0.0", summary="Things")
    declare("BOX OPEN", 3)
    box = table.maybe_get(b"BOX")
    assert box is not None
    assert set(box.subcommands) == {b"help", b"open"}
    assert table.lookup([b"box", b"OPEN", b"x"]).name == "box|open"
    with pytest.raises(CommandError, match=r"unknown subcommand 'shut'. Try BOX HELP"):
        table.lookup([b"box", b"shut"])
    handler = box.subcommands[b"help"].handler
    assert handler is not None
    lines = [line.text for line in handler(None, [b"BOX", b"HELP"])]
    assert lines[1:] == [b"HELP", b"    Print this help", b"OPEN", b"    Do"]


@pytest.mark.parametrize(
    ("keys", "argc", "positions"),
    [
        ((1, 1, 1), 3, [1]),
        ((1, -1, 1), 4, [1, 2, 3]),
        ((1, -1, 2), 5, [1, 3]),
        ((1, -2, 1), 4, [1, 2]),
        ((2, 2, 1), 3, [2]),
        ((0, 0, 0), 3, []),
    ],
)
def test_key_positions_are_first_last_and_step(
    table: CommandTable, keys: tuple[int, int, int], argc: int, positions: list[int]
) -> None:
    declare("X", -2, keys=keys)
    assert table.lookup([b"X"] * argc).key_positions([b"x"] * argc) == positions


def test_the_key_count_may_be_an_argument() -> None:
    assert numkeys_at(1)([b"x", b"2", b"a", b"b", b"more"]) == [2, 3]
    assert numkeys_at(2, first=1)([b"x", b"to", b"1", b"a"]) == [1, 3]
    for argv in ([b"x"], [b"x", b"0", b"a"], [b"x", b"-1", b"a"], [b"x", b"y", b"a"], [b"x", b"3", b"a", b"b"]):
        with pytest.raises(CommandError, match="Invalid arguments specified for command"):
            numkeys_at(1)(argv)


# Redis's own table.


@pytest.mark.redis_server
def test_redis_returns_null_for_an_unknown_command(redis_server: RedisServer) -> None:
    real = RealShell(redis_server.port)
    info = TABLE.find(b"command|info")
    assert info is not None
    assert info.handler is not None
    clients = SimpleNamespace(limits=SimpleNamespace(replies=ReplyBudget()))
    context = SimpleNamespace(node=SimpleNamespace(clients=clients), table=TABLE)
    argv = [b"COMMAND", b"INFO", b"nosuch", b"object|nosuch"]
    assert info.handler(context, argv) == real(*argv) == [None, None]
    real.close()


def test_error_texts_match_redis() -> None:
    """Every error text must start with its error code."""
    texts = [text for name, text in vars(errors).items() if name.isupper() and isinstance(text, str)]
    assert len(texts) > 20
    for text in texts:
        assert text.split(" ")[0].isupper(), text
        assert "\n" not in text


def test_a_run_has_one_command_spelling_and_valid_arity_throughout() -> None:
    get, mset = TABLE.find(b"get"), TABLE.find(b"mset")
    assert TABLE.lookup_run([[b"GET", b"k"]]) is get
    assert TABLE.lookup_run([[b"get", b"k"], [b"get", b"l"]]) is get
    assert TABLE.lookup_run([[b"MSET", b"k", b"1"], [b"MSET", b"k", b"1", b"l", b"2"]]) is mset
    for run in (
        [[b"GET"]],
        [[b"GET", b"k"], [b"GET"]],
        [[b"GET", b"k"], [b"GET", b"k", b"l"]],
        [[b"GET", b"k"], [b"get", b"k"]],
        [[b"GET", b"k"], [b"STRLEN", b"k"]],
        [[b"gEt", b"k"]],
        [[b"NONE", b"k"]],
        [[b"CLIENT", b"ID"]],
    ):
        assert TABLE.lookup_run(run) is None, run


def test_commands_above_the_feature_level_run_only_from_the_log() -> None:
    table = CommandTable(TABLE)
    table.add(Command("later", len, 1, frozenset({"write"}), "string", "99", "Newer", level=NEWEST + 1))
    sub = Command("object|later", len, 2, frozenset({"readonly"}), "generic", "99", "Newer", level=NEWEST + 1)
    container_command = table.find(b"object")
    assert container_command is not None
    container_command.subcommands[b"later"] = sub
    for argv in ([b"later"], [b"LATER"], [b"lAter"], [b"OBJECT", b"later"]):
        with pytest.raises(
            CommandError, match=f"needs feature level {NEWEST + 1}, and the cluster is at {NEWEST} until"
        ):
            table.lookup(argv)
        assert table.lookup_logged(argv).level == NEWEST + 1
    assert table.lookup_run([[b"LATER"]]) is None
    table.allow(NEWEST + 1)
    assert table.lookup([b"LATER"]) is table.lookup_run([[b"LATER"]]) is table.find(b"later")
    assert table.lookup([b"OBJECT", b"LATER"]) is sub
    table.allow(NEWEST)
    assert table.lookup_run([[b"LATER"]]) is None
    assert table.lookup([b"GET", b"k"]) is table.find(b"get")


def test_internal_log_commands_are_hidden_from_clients() -> None:
    words = [each for each in EVERY if each.internal]
    assert {each.name for each in words} == {f"redraft|{name}" for name in INTERNAL + INTERNAL_READS}
    words = [each for each in words if each.name not in ("redraft|reap", "redraft|thresholds")]  # released to clients
    for each in words:
        argv = [*each.name.encode().split(b"|"), *[b"1"] * (abs(each.arity) - 2)]
        assert TABLE.lookup_logged(argv) is each
        for called in (argv, argv[:2], [argv[0].upper(), argv[1].title(), *argv[2:]]):
            for lookup in (TABLE.lookup, TABLE.lookup_forwarded):
                with pytest.raises(CommandError, match=f"ERR unknown subcommand '{called[1].decode()}'. Try REDRAFT"):
                    lookup(called)
    (container_command,) = [each for each in TABLE if each.name == "redraft"]
    assert not {each.name for each in container_command.public_subcommands()} & {each.name for each in words}


def test_a_key_count_with_thousands_of_digits_is_a_client_error() -> None:
    with pytest.raises(CommandError, match="Invalid arguments"):
        numkeys_at(1)([b"ZUNION", b"1" * 5000, b"key"])
