"""Commands that plan a change of slots by this node's config table, which may be old.

A change is judged by the config group. A refusal, or an answer that there is nothing to do, would be judged by nobody:
so the node gives it only after it has caught up with the table.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from redraft.cluster.slot_moves import CancelMove, MoveSlots, SplitShard
from redraft.errors import CommandError
from redraft.node.clients.session import NO_REPLY
from redraft.node.node import SessionContext

_Change = TypeVar("_Change", SplitShard, MoveSlots, CancelMove)
_Answer = list[int] | int
"""What a command replies that has nothing to change."""


def follow_plan(
    context: SessionContext, argv: list[bytes], plan: Callable[[], _Change | _Answer], ask: Callable[[_Change], Any]
) -> Any:
    """Ask for the change that a command plans. If `plan` finds nothing to change (it returns the reply, or raises
    CommandError), the node catches up, and plans again."""
    session = context.session  # the context will be another client's

    def outcome() -> _Change | _Answer | CommandError:
        try:
            return plan()
        except CommandError as refusal:
            return refusal

    def once_caught_up() -> Any:
        if isinstance(answer := outcome(), list | int | CommandError):
            return answer
        session.backlog.appendleft(argv)  # there is something to do after all
        return NO_REPLY

    if isinstance(change := outcome(), list | int | CommandError):
        return context.node.membership.catch_up(session, once_caught_up)
    return ask(change)
