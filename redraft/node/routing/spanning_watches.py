"""WATCH over several shards.

A session can watch keys in one shard. For each further shard it gets a sub-session, which sends an ordinary WATCH to
that shard's leader. The leaders report on these watches when they grant their locks for EXEC.
"""

from __future__ import annotations

from itertools import starmap
from operator import itemgetter

from redraft.commands.command import Command
from redraft.node.base.slot_map import SlotMap
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import Session
from redraft.node.routing.scatter_gather import ScatterGather
from redraft.node.transactions.splitting import SubRequest
from redraft.resp.reply import OK
from redraft.slots import key_slot


def watch(
    scatter_gather: ScatterGather, slot_map: SlotMap, session: Session, command: Command, argv: list[bytes]
) -> None:
    """Execute a WATCH, and block the session meanwhile. No slot of its keys may be frozen."""
    if any(each.map_version != slot_map.version for each in session.watch.sub_sessions):
        session.reply(OK)  # slots have moved, so EXEC aborts anyway
        return
    calls: dict[int, list[bytes]] = {}
    for key in argv[1:]:
        calls.setdefault(slot_map.owners[key_slot(key)], [argv[0]]).append(key)
    scatter_gather.begin(session, command, [*starmap(SubRequest, calls.items())], itemgetter(0), again=None)


def watchers_of(session: Session) -> list[Session]:
    """The sessions that hold a client's watches, each in the shard `shard_index`."""
    return [session, *session.watch.sub_sessions] if session.watch.is_active() else [*session.watch.sub_sessions]


def close_sub_watchers(registry: SessionRegistry, session: Session) -> None:
    """End a client's watches in further shards."""
    watchers, session.watch.sub_sessions = session.watch.sub_sessions, ()
    for watcher in watchers:
        registry.close(watcher)
