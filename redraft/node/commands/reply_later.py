"""Lets a handler reply with a result that may take several ticks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from redraft.node.node import SessionContext
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.session import NO_REPLY


def reply_later[T](
    context: SessionContext, start: Callable[[Callable[[T], None]], None], reply: Callable[[T], Any]
) -> Any:
    """Call `start` with a callback for its result, and block the session unless the result is there at once."""
    session = context.session
    registry = context.node.registry
    blocked = Blocked(WaitKind.MEMBERS)
    results: list[T] = []

    def on_result(result: T) -> None:
        results.append(result)
        if session.blocked is blocked:
            registry.unblock(session, reply(result))

    start(on_result)
    if results:
        return reply(results[0])
    registry.block(session, blocked)
    return NO_REPLY
