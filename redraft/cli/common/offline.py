"""Directory access and formatting for the subcommands that inspect a stopped node.

Their exit status: 0 success; 1 the directory is unreadable or partly corrupt (intact data is still printed); 2 usage
error; 3 a node is running in the directory.
"""

from __future__ import annotations

import base64
import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from redraft.errors import EXIT_IN_USE, EXIT_USAGE, DirectoryInUseError, UserError
from redraft.raft.messages import ConfState
from redraft.resp.quoting import quoted
from redraft.storage.stopped import StoppedDirectory


def child_nodes(path: Path) -> list[Path]:
    """Return the nodes' directories in `path`, if it holds nodes, as that of `--processes` does."""
    with suppress(OSError):  # Opening the directory reports it.
        if not any(path.glob("node.json*")):
            return [each.parent for each in sorted(path.glob("*/node.json"))]
    return []


def refuse_parent_directory(path: Path) -> None:
    """Raise UserError, naming the nodes' directories, if `path` holds nodes."""
    if nodes := child_nodes(path):
        raise UserError(f"{path} is not a node's directory, but these are: {', '.join(map(str, nodes))}")


def refuse_unfinished(directory: StoppedDirectory) -> None:
    """Raise UserError if the directory was left by an interrupted restore."""
    if directory.identity.unfinished:
        raise UserError(f"{directory.path} is incomplete, because its restore was interrupted")


@contextmanager
def opened(path: str) -> Iterator[StoppedDirectory]:
    """Open a stopped node's directory. Raises UserError, StorageError."""
    refuse_parent_directory(Path(path))
    try:
        directory = StoppedDirectory(Path(path))
    except DirectoryInUseError as error:
        raise UserError(str(error), exit_code=EXIT_IN_USE) from error
    with directory:
        yield directory


def confirm(word: str, *, yes: bool) -> None:
    """Require the user to type `word`, unless `yes` is set. Raises UserError."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise UserError("nothing was changed: use --yes to confirm", exit_code=EXIT_USAGE)
    print(f'Type "{word}" to confirm: ', end="", flush=True)
    if sys.stdin.readline().strip() != word:
        raise UserError("nothing was changed", exit_code=EXIT_USAGE)


def print_node(directory: StoppedDirectory, *, as_json: bool) -> None:
    """Print the node and cluster that a directory belongs to."""
    identity = directory.identity
    if as_json:
        print_json(
            record="node", node_id=identity.node_id, cluster_id=identity.cluster_id, format=identity.format,
            dir=str(directory.path),
        )  # fmt: skip
    else:
        print(f"node {identity.node_id} of cluster {identity.cluster_id}, {directory.path}")


def print_json(**fields: Any) -> None:
    """Print one JSON object on one line."""
    print(json.dumps(fields, ensure_ascii=False))


def json_bytes(data: bytes) -> str | dict[str, str]:
    """Bytes in JSON: a string if they are UTF-8, otherwise {"base64": …}."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def json_members(conf: ConfState) -> dict[str, list[int]]:
    """A Raft configuration as JSON fields."""
    return {
        "voters": [*conf.voters],
        "outgoing": [*conf.outgoing],
        "learners": [*conf.learners],
        "learners_next": [*conf.learners_next],
    }


def words(argv: list[bytes]) -> str:
    """A command as redis-cli shows it."""
    return " ".join(map(quoted, argv))


def format_time(unix_ms: int) -> str:
    """Format a Unix time in ms as ISO 8601 UTC, or as a number if it is out of range."""
    try:
        seconds = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(unix_ms // 1000))
    except OverflowError, ValueError, OSError:
        return f"{unix_ms} ms"
    return f"{seconds}.{unix_ms % 1000:03d}Z"


def members(conf: ConfState) -> str:
    """Format a Raft configuration."""
    if not conf.members():
        return "no members recorded (single node)"
    parts = [f"voters {_listed(conf.voters)}"]
    if conf.outgoing:
        parts.append(f"joint with outgoing voters {_listed(conf.outgoing)}")
    if conf.learners:
        parts.append(f"learners {_listed(conf.learners)}")
    if conf.learners_next:
        parts.append(f"pending learners {_listed(conf.learners_next)}")
    return ", ".join(parts)


def _listed(nodes: tuple[int, ...]) -> str:
    return " ".join(map(str, nodes)) or "none"
