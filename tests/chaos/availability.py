"""Checks that a healthy node answers every request, and that it can read and write every key."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from chaos.client import BROKEN, Client
from chaos.load import ANSWER_SECONDS, LONG_SECONDS, NOT_EXECUTED
from chaos.nodes import Nodes
from support.processes import ReplyError

INCREMENT_ALL = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return #KEYS"
SHOWN_WORDS = 8


def increment_all(counters: list[str]) -> list[str]:
    """A script that increments the counters, and so locks them if they are in several shards."""
    return ["EVAL", INCREMENT_ALL, str(len(counters)), *counters]


def use_unchanged(keys: Iterable[str]) -> list[list[str]]:
    """A read and a write of each key. They suit every type and change nothing, so histories need not record them."""
    return [each for key in keys for each in (["TYPE", key], ["EXPIRE", key, str(2 * LONG_SECONDS), "XX", "LT"])]


def complaint(
    nodes: Nodes, node: int, commands: list[list[str]], *, may_fail: bool = False, seconds: float = ANSWER_SECONDS
) -> str | None:
    """Send a pipeline on a new connection, and describe what was wrong with its replies, if anything.

    With `may_fail`, an error is accepted if it says whether the command ran."""
    try:
        with closing(Client(*nodes.places[node], seconds)) as connection:
            replies = connection.pipeline(commands)
    except BROKEN as error:
        return f"{nodes.name(node)} does not answer {_shown(commands)} in {seconds:g} s: {error}"
    for command, reply in zip(commands, replies, strict=True):
        if isinstance(reply, ReplyError) and not (may_fail and str(reply).startswith((*NOT_EXECUTED, "UNKNOWN"))):
            return f"{nodes.name(node)} answers {_shown([command])} with {reply}"
    return None


def _shown(commands: list[list[str]]) -> str:
    first = " ".join("SCRIPT" if word == INCREMENT_ALL else word for word in commands[0][:SHOWN_WORDS])
    return first if len(commands) == 1 else f"{first} and {len(commands) - 1} more commands"
