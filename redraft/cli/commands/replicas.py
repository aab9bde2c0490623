"""Replica placement and membership changes: `redraft rebalance`, `replicas`, `promote`, `remove` and `diff`."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from redraft.cli.common.client import (
    CommandSender,
    FailoverClient,
    NodeClient,
    RefusedError,
    maps,
    pairs,
)
from redraft.cli.common.progress import ProgressLine, bar
from redraft.cli.common.tables import format_cell
from redraft.common.plural import counted
from redraft.error_codes import ALREADY_VOTER, CHANGE_IN_PROGRESS, CHANGE_TIMED_OUT, NOT_A_MEMBER, SHARD_LEADERLESS
from redraft.errors import EXIT_UNKNOWN_OUTCOME, EXIT_UNREACHABLE, EXIT_USAGE, UserError

RETRY_DELAY_SECONDS = 0.5
STUCK_SECONDS = 600
"""How long to wait without a metadata change. Copying a large shard to a node is a single step."""


def replicas(node: CommandSender, shard: int, nodes: list[int]) -> dict[str, Any]:
    """Place a shard's replicas on exactly `nodes`, and wait for completion. Raises UserError."""
    if len({*nodes}) < len(nodes):
        raise UserError("a node is given twice; it can hold only one replica of a shard", exit_code=EXIT_USAGE)
    _retry_while_progressing(node, ("REPLICAS", str(shard), *map(str, nodes)), lambda _: None)
    return {"shard": shard, "nodes": sorted({*nodes})}


def promote(node: FailoverClient, number: int) -> dict[str, Any]:
    """Promote a learner. Raises UserError, also if the node is already a voter, unless the command was retried after a
    lost connection."""
    try:
        node("REDRAFT", "PROMOTE", str(number))
    except RefusedError as error:
        if not node.has_retried or not ALREADY_VOTER.matches(error):
            raise
    return {"promoted": number}


def rebalance_replicas(
    node: CommandSender, watched: Callable[[], FailoverClient], *, dry_run: bool
) -> list[dict[str, Any]]:
    """Balance replicas across nodes. The plan is printed first, and returned. `watched` opens a second connection,
    which polls the progress. Raises UserError."""
    moves = maps(node("REDRAFT", "REBALANCE", "PLAN"))
    if dry_run:
        return moves
    for move in moves:
        print(format_replica_move(move), file=sys.stderr)
    line, began = ProgressLine(prints_when_piped=True), time.monotonic()
    with watched() as other:

        def show_progress() -> None:
            shards = maps(pairs(other("REDRAFT", "TABLE"))["shards"])
            done = sum(_is_complete(move, shards) for move in moves)
            line.show(_status_line(done, len(moves), time.monotonic() - began))

        try:
            _retry_while_progressing(node, ("REBALANCE",), lambda _: None, show_progress)
        finally:
            line.clear()
    return moves


def format_replica_move(move: dict[str, Any]) -> str:
    """Format one step of the plan of `rebalance_replicas`."""
    return f"shard {move['id']}: from nodes {format_cell(move['from'])} to {format_cell(move['to'])}"


def _is_complete(move: dict[str, Any], shards: list[dict[str, Any]]) -> bool:
    """Whether the shard is on its target nodes, and its former replicas have been dropped."""
    return any(
        shard["id"] == move["id"] and {*shard["replicas"]} == {*move["to"]} and not shard["leaving"] for shard in shards
    )


def _status_line(done: int, count: int, seconds: float) -> str:
    """Format the progress of a replica rebalance.

    >>> _status_line(1, 4, 20.0)
    '[#####...............] 1 of 4 shards, 3 a minute, about 60 s left'
    """
    left = f", {done / seconds * 60:.0f} a minute, about {seconds / done * (count - done):.0f} s left" if done else ""
    return f"{bar(100 * done // max(1, count))} {done} of {counted(count, 'shard', grouped=False)}{left}"


def remove_node(
    node: NodeClient, others: Callable[[], NodeClient], number: int, *words: str, successor: int | None = None
) -> None:
    """Drain a node and remove it, optionally replacing it with `successor`. Waits if another node is being removed. If
    the queried node fails, reconnects through `others`. Raises UserError."""
    is_announced = waits = False

    def check_successor(table: dict[str, Any]) -> None:
        nonlocal is_announced
        is_announced, is_new = True, not is_announced
        for each in maps(table.get("nodes", [])):
            if each["id"] == number and each["leaving"] and each["successor"] != successor:
                other = f"node {each['successor']}" if each["successor"] else "no other node"
                raise UserError(f"a concurrent request has chosen {other} to replace node {number}")
        if is_new:
            print(f"draining node {number}", file=sys.stderr)

    while True:
        try:
            return _retry_while_progressing(node, words, check_successor)
        except UserError as error:
            if is_announced and NOT_A_MEMBER.matches(error, number):
                return None  # the earlier request completed
            if CHANGE_IN_PROGRESS.matches(error):
                if not waits:
                    print(f"{CHANGE_IN_PROGRESS.detail(error)}; waiting to remove node {number}", file=sys.stderr)
                waits = True
                time.sleep(RETRY_DELAY_SECONDS)
                continue
            if error.exit_code != EXIT_UNREACHABLE:
                raise
        try:
            node = others()
        except UserError as error:
            if is_announced and words == ("LEAVE",):
                advice = f"node {number} may still be a member; check redraft members before deleting its data"
                raise UserError(f"{error}; {advice}", exit_code=EXIT_UNKNOWN_OUTCOME) from error
            raise
        if all(each["id"] != number for each in maps(pairs(node("REDRAFT", "TABLE"))["nodes"])):
            return None
        is_announced, words = True, ("REMOVE", str(number)) if words == ("LEAVE",) else words


def _retry_while_progressing(
    node: CommandSender,
    words: tuple[str, ...],
    before_retry: Callable[[dict[str, Any]], None],
    on_wait: Callable[[], None] | None = None,
) -> None:
    """Retry a REDRAFT command after a timeout, as long as the cluster metadata keeps changing (`STUCK_SECONDS`).

    A retry is harmless unless a conflicting request was made in between. So `before_retry` is called with the metadata
    before each retry, and may raise UserError. `on_wait` is called periodically while waiting for a reply.
    """
    version, since, is_announced = -1, 0.0, False
    while True:
        try:
            node("REDRAFT", *words, on_wait=on_wait)
            return
        except RefusedError as error:
            table = pairs(node("REDRAFT", "TABLE"))
            if not CHANGE_TIMED_OUT.matches(error):
                raise
            if table["version"] != version:
                version, since = table["version"], time.monotonic()
            elif SHARD_LEADERLESS.matches(error) or time.monotonic() - since >= STUCK_SECONDS:
                raise
            elif not is_announced:
                is_announced = True
                print(f"{CHANGE_TIMED_OUT.detail(error)}: still in progress; see redraft status", file=sys.stderr)
            before_retry(table)


def stored_settings(table: dict[str, Any]) -> dict[str, Any]:
    """The settings in a version of the cluster metadata. Older versions report none."""
    return {"replicas": table["replicas"] or "all", **table["settings"]} if "replicas" in table else {}


def differences(before: dict[str, Any], after: dict[str, Any]) -> Iterator[str]:
    """Describe each difference between two versions of the cluster metadata."""
    if before["level"] != after["level"]:
        yield f"the feature level is {after['level']}, and was {before['level']}"
    earlier, later = stored_settings(before), stored_settings(after)
    for name in sorted({name for name, _ in earlier.items() ^ later.items()}):
        yield f"setting {name} is {later.get(name, 'unset')}, and was {earlier.get(name, 'unset')}"
    for kind, rows in (("node", "nodes"), ("shard", "shards")):
        old, new = ({row["id"]: row for row in table[rows]} for table in (before, after))
        for number in sorted({*old, *new}):
            if number not in new:
                yield f"{kind} {number} was removed"
            elif number not in old:
                yield f"{kind} {number} was added"
            for name, value in new.get(number, {}).items():
                if number in old and old[number].get(name) != value:
                    yield f"{kind} {number}: {name} {format_cell(value)}, was {format_cell(old[number].get(name))}"
