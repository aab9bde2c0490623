"""Commands follow the request paths described in docs/architecture.md."""

from __future__ import annotations

import ast
import re
import sys
from pathlib import Path
from types import FrameType

import pytest

import redraft
from redraft.node.commands.all import TABLE
from support.fleet import Fleet, say

DOCUMENT = Path(__file__).parents[2] / "docs" / "architecture.md"
REQUEST_PATHS = {
    "A SET at the leader": (1, "SET k v", b"OK"),
    "A GET at the leader": (1, "GET k", b"v"),
    "A mixed pipeline at the leader": (1, "GET k; SET k w; GET k", b"v OK w"),
    "A SET at a follower": (2, "SET k v", b"OK"),
    "A GET at a follower": (2, "GET k", b"v"),
}

PACKAGE = Path(redraft.__file__).parent
FILES = sorted(
    str(path.relative_to(PACKAGE))
    for folder in ("node", "shard")
    for path in (PACKAGE / folder).rglob("*.py")
    if path.parent.name not in ("commands", "multikey")  # these implement particular commands
)
ALLOWED_NAMES = {
    "node/clients/client_filter.py": "pubsub type",  # a client type and a filter
    "node/stats/acl_log.py": "auth command",  # reasons for a denial
    # Commands that the node composes itself, for the log or for the leader.
    "node/transactions/cut.py": "dbsize",
    "node/transactions/script_context.py": "script",
    "node/replica/eviction.py": "unlink pexpireat",
    "node/dispatch/transaction.py": "exec",
    "node/scripts/site.py": "script",
    "node/scripts/policy.py": "cluster",
    "node/scripts/script_cache.py": "eval eval_ro",
    "node/forwarding/forwarded_rights.py": "eval_ro",
    "node/dispatch/transaction_plan.py": "exec select unwatch",
    # Markers in the format of a log entry or of a cross-shard transaction, and their statistics.
    "node/transactions/sections.py": "multi exec",
    "shard/trial.py": "watch exec",
    "shard/entry.py": "multi exec select",
    "shard/mixed.py": "multi exec",
    # SCRIPT KILL and FUNCTION KILL are recognised in bytes that are not parsed yet; "command" is a field of a reply.
    "node/scripts/busy_script.py": "script function command",
    # Options, fields, labels and attributes that are only spelled like a command.
    "node/replica/blocking.py": "keys",
    "node/tracking/groups.py": "readonly",  # the flag
    "node/tracking/own_writes.py": "set",  # the group
    "node/clients/client_info.py": "multi watch",
    "node/replica/durability_waits.py": "wait",
    "node/clients/hello.py": "auth",
    "node/admission/access_control.py": "auth copy monitor multi",
    "node/admission/denials.py": "auth command",
    "node/status/metrics.py": "command",
    "node/clients/migrate_request.py": "auth copy keys migrate",
    "node/migration/task.py": "keys",
    "node/stats/recorder.py": "command multi exec",
    "node/admission/redirect.py": "cluster pubsub",
    "node/forwarding/request_handler.py": "pubsub",
    "node/clients/session.py": "hello monitor multi watch",
    "node/status/shard_metrics.py": "keys",
    "node/scripts/calls.py": "cluster type",
    "node/clients/subscriptions.py": "subscribe unsubscribe",
}
"""The names of commands that a file may contain. REDRAFT is always allowed: nodes compose it for their own use."""


def described(title: str) -> list[tuple[str, str]]:
    """(file below redraft/, function) of each step."""
    text = DOCUMENT.read_text().split(f"### {title}\n")[1].split("\n#")[0]
    return re.findall(r"^\d+\. `([\w/]+\.py)` `([\w.]+)`", text, re.MULTILINE)


@pytest.mark.parametrize("title", REQUEST_PATHS)
def test_a_command_follows_its_documented_request_path(fleet: Fleet, title: str) -> None:
    node, command, reply = REQUEST_PATHS[title]
    assert say(fleet, fleet[1].connect(), "SET k v") == [b"OK"]
    client = fleet[node].connect()
    called: list[tuple[str, str]] = []

    def record(frame: FrameType, event: str, arg: object) -> None:
        if event == "call":
            code = frame.f_code
            called.append((code.co_filename.rpartition("/redraft/")[2], code.co_qualname))

    client.ask(*command.split(";"))
    sys.setprofile(record)
    fleet.settle()
    sys.setprofile(None)
    assert client.replies() == reply.split()
    steps = described(title)
    assert steps
    position = 0
    for step in steps:
        assert step in called[position:], f"{step} is not called where it is described"
        position = called.index(step, position) + 1


def test_the_page_lists_every_package_and_only_existing_paths() -> None:
    named = set(re.findall(r"`([\w/]+(?:/|\.py))`", DOCUMENT.read_text()))
    packages = [*PACKAGE.glob("*/__init__.py"), *PACKAGE.glob("node/*/__init__.py")]
    assert {f"{path.parent.relative_to(PACKAGE)}/" for path in packages} <= named
    assert [name for name in named if not ((PACKAGE / name).exists() or (PACKAGE.parent / name).exists())] == []


def string_constants(file: str) -> set[str]:
    """The lower-case string and bytes literals of a file."""
    tree = ast.parse((PACKAGE / file).read_text())
    values = [node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)]
    texts = [value.decode("latin-1") if isinstance(value, bytes) else value for value in values]
    return {text.lower() for text in texts if isinstance(text, str)}


def test_node_and_shard_code_never_branches_on_a_command_name() -> None:
    """Special behaviour belongs in the command's declaration."""
    commands = [command for command in TABLE if command.name != "redraft"]
    names = {each.name for command in commands for each in (command, *command.subcommands.values())}
    found = {f"{file} {name}" for file in FILES for name in string_constants(file) & names}
    assert found == {f"{file} {name}" for file, allowed in ALLOWED_NAMES.items() for name in allowed.split()}
