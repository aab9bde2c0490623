"""Executes a long sequence of generated writes for a client, such as those of DEBUG POPULATE.

The writes take the normal request path in sub-sessions, so they are routed, replicated and limited like any others.
They are sent in rounds, which bounds memory and lets other clients run. The sequence is therefore not atomic.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

from redraft.node.base.slot_map import SlotMap
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.resp.encoder import ENCODED_OK
from redraft.resp.reply import OK
from redraft.sharding.routing.scatter_gather import ScatterGather
from redraft.slots import key_slot

ROUND_CALLS = 2000
ROUND_BYTES = 1 << 20


def write_all(scatter_gather: ScatterGather, slot_map: SlotMap, session: Session, calls: Iterator[list[bytes]]) -> Any:
    """Block a session until all writes are done, then reply OK. Stop at the first error and reply with it. Each call
    has its only key as the first argument, and a one-line reply. Returns the handler's result."""
    return OK if _next_round(scatter_gather, slot_map, session, calls, []) else NO_REPLY


def _next_round(
    scatter_gather: ScatterGather,
    slot_map: SlotMap,
    session: Session,
    calls: Iterator[list[bytes]],
    replies: list[bytes],
) -> bytes | None:
    """Take the replies to the last round. Returns the client's reply, or None if another round has begun."""
    for line in b"".join(replies).splitlines(keepends=True):
        if line.startswith(b"-"):
            return line
    by_shard: dict[int, list[list[bytes]]] = {}
    size = 0
    for count, argv in enumerate(calls, 1):
        by_shard.setdefault(slot_map.owners[key_slot(argv[1])], []).append(argv)
        size += sum(map(len, argv))
        if count == ROUND_CALLS or size >= ROUND_BYTES:
            break
    if not by_shard:
        return ENCODED_OK
    scatter_gather.schedule(session, by_shard, partial(_next_round, scatter_gather, slot_map, session, calls))
    return None
