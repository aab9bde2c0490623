"""WATCH over several shards.

A session can watch keys in one shard. For each further shard it gets a sub-session, which sends an ordinary WATCH to
that shard's leader. The leaders report on these watches when they grant their locks for EXEC.
"""

from __future__ import annotations

from functools import partial

from redraft.commands.command import Command
from redraft.node.base.slot_map import SlotMap
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import Session
from redraft.node.routing.scatter_gather import ScatterGather
from redraft.node.transactions.splitting import ERRORS
from redraft.resp.reply import OK
from redraft.slots import key_slot


def watch(
    scatter_gather: ScatterGather, slot_map: SlotMap, session: Session, command: Command, argv: list[bytes]
) -> None:
    """Execute a WATCH, and block the session meanwhile. No slot of its keys may be frozen."""
    watchers = {each.shard_index: each for each in session.sub_watchers}
    if any(each.map_version != slot_map.version for each in session.sub_watchers):
        session.reply(OK)  # slots have moved, so EXEC aborts anyway
        return
    calls: dict[Session, list[bytes]] = {}
    for key in argv[1:]:
        shard_index = slot_map.owners[key_slot(key)]
        if shard_index not in watchers:
            watchers[shard_index] = scatter_gather.new_sub_session(session)
        watchers[shard_index].inherit_from(session, shard_index, slot_map.version)
        calls.setdefault(watchers[shard_index], [argv[0]]).append(key)
    session.sub_watchers = tuple(watchers.values())
    scatter_gather.dispatch(session, calls, partial(_merge_replies, command))


def _merge_replies(command: Command, replies: list[bytes]) -> bytes:
    command.forwarded_calls -= max(0, sum([not each.startswith(ERRORS) for each in replies]) - 1)  # count one call
    return next((each for each in replies if each.startswith(ERRORS)), replies[0])


def watchers_of(session: Session) -> list[Session]:
    """The sessions that hold a client's watches, each in the shard `shard_index`."""
    has_own = session.watched or session.watches_remotely or session.watch_dirty
    return [session, *session.sub_watchers] if has_own else [*session.sub_watchers]


def close_sub_watchers(registry: SessionRegistry, session: Session) -> None:
    """End a client's watches in further shards."""
    watchers, session.sub_watchers = session.sub_watchers, ()
    for watcher in watchers:
        registry.close(watcher)
