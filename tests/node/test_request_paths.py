"""Commands follow the request paths described in docs/architecture.md and docs/design/request-paths.md."""

from __future__ import annotations

import ast
import os
import re
import sys
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

import pytest

import redraft
from redraft.assembly.commands import TABLE
from support.fleet import Fleet, say
from support.shards import fleet_of_four, know_each_other

DOCS = Path(__file__).parents[2] / "docs"
PAGES = "\n".join(
    (DOCS / f"{name}.md").read_text() for name in ("architecture", "design/request-paths", "design/extending")
)
REQUEST_PATHS = {
    "A SET at the leader": (1, "SET k v", b"OK"),
    "A GET at the leader": (1, "GET k", b"v"),
    "A mixed pipeline at the leader": (1, "GET k; SET k w; GET k", b"v OK w"),
    "An EVAL at the leader": (1, "EVAL return(redis.call([[GETDEL]],KEYS[1])) 1 k", b"v"),
    "A SET at a follower": (2, "SET k v", b"OK"),
    "A GET at a follower": (2, "GET k", b"v"),
    "A cross-shard transaction": (2, "MULTI; SET a 1; SET b 2; EXEC", b"OK QUEUED QUEUED OK OK"),
}

PACKAGE = Path(redraft.__file__).parent
FILES = sorted(
    str(path.relative_to(PACKAGE))
    for folder in ("features", "sharding", "node", "shard")
    for path in (PACKAGE / folder).rglob("*.py")
    if path.parent.name not in ("commands", "admin", "multikey")  # these implement particular commands
    and not path.stem.endswith("commands")
    and "engine" not in path.parts  # it has a query language of its own
)


def described(title: str) -> list[tuple[str, str]]:
    """(file below redraft/, function) of each step."""
    text = PAGES.split(f"## {title}\n")[1].split("\n#")[0]
    return re.findall(r"^\d+\. `([\w/]+\.py)` `([\w.]+)`", text, re.MULTILINE)


@contextmanager
def following(title):
    """Assert that the block makes the calls of a documented path, in their order."""
    called: list[tuple[str, str]] = []

    def record(frame: FrameType, event: str, arg: object) -> None:
        if event == "call":
            code = frame.f_code
            called.append((code.co_filename.rpartition("/redraft/")[2], code.co_qualname))

    sys.setprofile(record)
    try:
        yield
    finally:
        sys.setprofile(None)
    steps = described(title)
    assert steps
    position = 0
    for step in steps:
        assert step in called[position:], f"{step} is not called where it is described"
        position = called.index(step, position) + 1


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("title", REQUEST_PATHS)
def test_a_command_follows_its_documented_request_path(fleet: Fleet, title: str) -> None:
    node, command, reply = REQUEST_PATHS[title]
    if "cross-shard" in title:
        fleet = fleet_of_four()
    elif "EVAL" in title:
        know_each_other(fleet)
    assert say(fleet, fleet[1].connect(), "SET k v") == [b"OK"]
    client = fleet[node].connect()
    client.ask(*command.split(";"))
    with following(title):
        fleet.settle()
    replies = [each if isinstance(each, list) else [each] for each in client.replies()]
    assert [word for each in replies for word in each] == reply.split()


def test_a_set_whose_leader_dies_follows_its_documented_path(fleet: Fleet) -> None:
    know_each_other(fleet)
    client = fleet[2].connect()
    logs = [fleet[node].node.first_shard.shard.raft for node in (2, 3)]
    before = logs[0].last_index
    client.ask("SET k v")
    with following("A SET whose leader dies"):
        while not any(log.last_index > before for log in logs):
            fleet.tick_all()
        fleet.kill(1)
        fleet.pass_time(3000)
    assert client.replies() == [b"OK"]


def test_the_page_lists_every_package_and_only_existing_paths() -> None:
    named = set(re.findall(r"`([\w/]+(?:/|\.py))`", PAGES))
    packages = PACKAGE.glob("*/__init__.py")
    assert {f"{path.parent.relative_to(PACKAGE)}/" for path in packages} <= named
    assert [name for name in named if not ((PACKAGE / name).exists() or (PACKAGE.parent / name).exists())] == []


@pytest.mark.parametrize("package", ["node", "sharding", "features"])
def test_a_package_lists_all_of_its_packages(package) -> None:
    listed = set(re.findall(r"^\| `(\w+)` \|", (PACKAGE / package / "__init__.py").read_text(), re.MULTILINE))
    assert listed == {path.parent.name for path in (PACKAGE / package).glob("*/__init__.py")}


def compared_names(source):
    """The lower-case literals that are compared with a command's name or a call's first word."""
    tests = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Compare | ast.Match)]
    tests = [each for each in tests if re.search(r"\.name\b|\[0\]", ast.unparse(getattr(each, "subject", each)))]
    values = [node.value for each in tests for node in ast.walk(each) if isinstance(node, ast.Constant)]
    return {os.fsdecode(value).lower() for value in values if isinstance(value, str | bytes)}


@pytest.mark.slow
def test_node_and_shard_code_never_branches_on_a_command_name() -> None:
    """Special behaviour belongs in the command's declaration."""
    assert compared_names("argv[0].upper() == b'GET' or command.name in ('set',) or kind == 'keys'") == {"get", "set"}
    commands = [command for command in TABLE if command.name != "redraft"]
    names = {each.name for command in commands for each in (command, *command.subcommands.values())}
    names -= {"select", "script", "function"}  # a marker in log entries, and KILL in input that is not looked up yet
    assert {(file, name) for file in FILES for name in compared_names((PACKAGE / file).read_text()) & names} == set()
