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
MAX_STEPS = 12
ROADS = {
    "A SET at the leader": (1, "SET k v", b"OK"),
    "A GET at the leader": (1, "GET k", b"v"),
    "A SET at a follower": (2, "SET k v", b"OK"),
    "A GET at a follower": (2, "GET k", b"v"),
}

PACKAGE = Path(redraft.__file__).parent
FILES = sorted(f"{folder}/{path.name}" for folder in ("node", "shard") for path in (PACKAGE / folder).glob("*.py"))
ALLOWED_NAMES = {
    # Commands that the node composes itself, for the log or for the leader.
    "node/replica/eviction.py": "unlink pexpireat", "node/dispatch/transaction.py": "exec", "node/scripts/runner.py": "script cluster",
    "node/scripts/script_cache.py": "eval eval_ro", "node/dispatch/transaction_plan.py": "exec select unwatch",
    # Markers in the format of a log entry.
    "shard/entry.py": "multi exec select", "shard/executor.py": "multi exec",
    # SCRIPT KILL and FUNCTION KILL are recognised in bytes that are not parsed yet; "command" is a field of a reply.
    "node/scripts/busy_script.py": "script function command",
    # Options, fields, labels and attributes that are only spelled like a command.
    "node/replica/blocking.py": "keys", "node/clients/client_info.py": "multi watch", "node/replica/durability_waits.py": "wait",
    "node/dispatch/forward_request.py": "command", "node/clients/hello.py": "auth", "node/status/metrics.py": "command",
    "node/clients/migrate_request.py": "auth copy keys migrate", "node/migration/task.py": "keys", "node/stats/recorder.py": "command",
    "node/admission/redirect.py": "cluster pubsub", "node/forwarding/request_handler.py": "pubsub", "node/clients/session.py": "hello monitor multi watch",
    "node/status/shard_metrics.py": "keys", "node/shards/context.py": "cluster config memory",
    "node/scripts/calls.py": "cluster", "node/clients/subscriptions.py": "subscribe unsubscribe",
}  # fmt: skip
"""The names of commands that a file may contain. REDRAFT is always allowed: nodes compose it for their own use."""


def described(road: str) -> list[tuple[str, str]]:
    """(file below redraft/, function) of each step."""
    text = DOCUMENT.read_text().split(f"### {road}\n")[1].split("\n#")[0]
    return re.findall(r"^\d+\. `([\w/]+\.py)` `([\w.]+)`", text, re.MULTILINE)


@pytest.mark.parametrize("road", ROADS)
def test_a_command_follows_its_documented_request_path(fleet: Fleet, road: str) -> None:
    asked, command, reply = ROADS[road]
    assert say(fleet, fleet[1].connect(), "SET k v") == [b"OK"]
    client = fleet[asked].connect()
    called: list[tuple[str, str]] = []

    def note(frame: FrameType, event: str, arg: object) -> None:
        if event == "call":
            code = frame.f_code
            called.append((code.co_filename.rpartition("/redraft/")[2], code.co_qualname))

    client.ask(command)
    sys.setprofile(note)
    fleet.settle()
    sys.setprofile(None)
    assert client.replies() == [reply]
    steps = described(road)
    assert 0 < len(steps) <= MAX_STEPS
    position = 0
    for step in steps:
        assert step in called[position:], f"{step} is not called where it is described"
        position = called.index(step, position) + 1


@pytest.mark.parametrize("file", FILES)
def test_node_and_shard_code_never_branches_on_a_command_name(file: str) -> None:
    """Special behaviour belongs in the command's declaration."""
    names = {name for command in TABLE for name in (command.name, *(sub.name for sub in command.subcommands.values()))}
    tree = ast.parse((PACKAGE / file).read_text())
    words = [node.value for node in ast.walk(tree) if isinstance(node, ast.Constant)]
    texts = [word.decode("latin-1") if isinstance(word, bytes) else word for word in words]
    found = {text.lower() for text in texts if isinstance(text, str)} & names
    assert {name for name in found if not name.startswith("redraft")} == set(ALLOWED_NAMES.get(file, "").split())
