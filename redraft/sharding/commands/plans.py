"""Support for commands that plan a slot change from the local, possibly stale, cluster metadata.

The metadata group validates a proposed change, but never sees an error or a "nothing to do" result. The node therefore
returns those only after catching up with the metadata.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from redraft.cluster.slot_moves import CancelMove, MoveSlots, SplitShard
from redraft.errors import CommandError
from redraft.node.node import SessionContext
from redraft.node.sessions.session import NO_REPLY
from redraft.sharding.placement.placement import Placement

_Answer = list[int] | int
"""The reply of a command that has nothing to change."""


def submit_plan[Change: (SplitShard, MoveSlots, CancelMove)](
    context: SessionContext, argv: list[bytes], plan: Callable[[], Change | _Answer], ask: Callable[[Change], Any]
) -> Any:
    """Propose the change that `plan` returns. If it returns a reply or raises CommandError instead, catch up with the
    metadata and plan again."""
    session = context.session  # the context is reused for other clients

    def outcome() -> Change | _Answer | CommandError:
        try:
            return plan()
        except CommandError as refusal:
            return refusal.as_reply()

    def once_caught_up() -> Any:
        if isinstance(answer := outcome(), list | int | CommandError):
            return answer
        session.put_back([argv])  # a change is needed after all: rerun the command
        return NO_REPLY

    if isinstance(change := outcome(), list | int | CommandError):
        return context.node.features[Placement].membership.catch_up(session, once_caught_up)
    return ask(change)
