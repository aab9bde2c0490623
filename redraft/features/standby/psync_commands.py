"""SYNC, PSYNC, REPLCONF and REDRAFT EXPORT (Redis: replication.c).

A snapshot that the stream follows comes from `features.standby.psync`. One without it, as for `redis-cli --rdb`, comes
from the local replicas, so it needs no quorum and starts no recording.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands import parse
from redraft.commands.errors import SYNTAX
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.features.change_feed.commands import parse_cut
from redraft.features.standby.service import StandbyService
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.sessions.sync_request import RdbContents
from redraft.node.shard_context import ShardContext
from redraft.node.summary import replication
from redraft.rdb.formats import FORMATS, REDIS_7_0
from redraft.resp.reply import OK

_MISSING_SHARDS = "ERR this node does not have all shards: use redraft export, which reads from all nodes"
_NOT_LEADER = "ERR another node leads shard {shard}: send the command to the leader"
POLL_NS, MAX_POLLS = 20_000_000, 50
DRAIN_MS = 20_000


@command(
    "SYNC", 1, "admin noscript no_async_loading no_multi", group="server", since="1.0.0",
    summary="Send all data as an RDB file, and then all writes", traits="after_replies in_place while_unconfirmed",
)  # fmt: skip
def sync(context: SessionContext, argv: list[bytes]) -> Any:
    return _synchronize(context.node, context.session, None)


@command(
    "PSYNC", -3, "admin noscript no_async_loading no_multi", group="server", since="2.8.0",
    summary="Like SYNC, or continue at an offset", traits="after_replies in_place while_unconfirmed",
    syntax="replicationid offset",
)  # fmt: skip
def psync(context: SessionContext, argv: list[bytes]) -> Any:
    if argv[2].upper() == b"DRAIN":  # for `redraft import`, since INFO cannot have each link's offset
        service = context.node.features[StandbyService]
        return service.reply_with(context.session, service.drain.offset(argv[1], DRAIN_MS), ends_with_session=True)
    return _synchronize(context.node, context.session, (argv[1], parse.integer(argv[2]) - 1))


def _synchronize(node: Node, session: Session, since: tuple[bytes, int] | None) -> Any:
    replicas, send_local = (
        node.features[StandbyService].replicas,
        partial(_send_local, node, session, is_psync=since is not None),
    )
    if session in replicas.links:
        return NO_REPLY
    if replicas.handshake(session).is_rdb_only:
        send_local()
    else:
        replicas.begin(session, since, send_local)
    return NO_REPLY


def _send_local(node: Node, session: Session, *, is_psync: bool) -> None:
    """Send a snapshot, and disconnect a client that expects a stream. Raises CommandError."""
    handshake, shards = (
        node.features[StandbyService].replicas.handshake(session),
        [each.shard for each in node.listed_shards()],
    )
    if not all(shard.raft.id in shard.raft.conf.members() for shard in shards):
        raise CommandError(_MISSING_SHARDS)
    node.server.rdb_sender.begin(session, [shard.group for shard in shards], handshake.parts, is_file=True)
    node.registry.block(session, Blocked(WaitKind.COPY))
    if is_psync:
        session.out.append(b"+FULLRESYNC %s %d\r\n" % (node.run_id.encode(), replication.offset(node)))
        node.registry.outgoing[session] = None
    if not handshake.is_rdb_only:
        session.close_when_answered()


@command(
    "REPLCONF", -1, "admin noscript loading stale allow_busy", group="server", since="3.0.0",
    summary="Declare a replica's capabilities, or acknowledge its offset", traits="in_place while_unconfirmed",
)  # fmt: skip
def replconf(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) % 2 == 0:
        raise CommandError(SYNTAX)
    replicas, session = context.node.features[StandbyService].replicas, context.session
    if (link := replicas.links.get(session)) is not None:
        if len(argv) > 1 and argv[1].lower() == b"ack":
            link.acknowledge(parse.integer(argv[2]))
        return OK  # its replies are off
    for name, value in zip(argv[1::2], argv[2::2], strict=True):
        replicas.handshake(session).announce(name, value)
    return OK


@command(
    "REDRAFT EXPORT", -3, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    summary="Send the RDB records of a shard that this node leads, or at a cut: <shard> [<token> <index>]"
    " [FORMAT|LOSSY-FORMAT <name>]",
    traits="after_replies in_place while_unconfirmed",
)  # fmt: skip
def export(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    number = parse.integer_in(argv[2], 1, len(node.shards), f"ERR shard must be between 1 and {len(node.shards)}")
    shard_ctx = node.shards[number - 1]
    words, parts = _parse_format(argv[3:])
    if cut := parse_cut(words):
        node.server.rdb_sender.send_cut(session, shard_ctx.shard.group, cut, parts)
    node.registry.block(session, Blocked(WaitKind.COPY))
    if cut is None:
        _begin(node, session, shard_ctx, parts, next(node.registry.sequence), MAX_POLLS)
    return NO_REPLY


def _parse_format(words: list[bytes]) -> tuple[list[bytes], RdbContents]:
    """Split off the format option. Without it, the client writes the header of Redis 7.0. Raises CommandError."""
    match [word.decode("latin-1").lower() for word in words[-2:]]:
        case ["format" | "lossy-format" as option, name]:
            if name not in FORMATS:
                raise CommandError(f"ERR the format must be one of {', '.join(FORMATS)}")
            return words[:-2], RdbContents(rdb_format=FORMATS[name], is_lossy=option != "format")
    return words, RdbContents(rdb_format=REDIS_7_0)


def _begin(
    node: Node, session: Session, shard_ctx: ShardContext, parts: RdbContents, asked_at: int, polls_left: int
) -> None:
    """Start the export once this node holds the lease or has a read index newer than sequence number `asked_at`."""
    if session.closed:
        return
    may_read = shard_ctx.leadership.permit() is not None or shard_ctx.reads.confirmed_as_of > asked_at
    if not may_read and shard_ctx.shard.raft.leader is not None and polls_left:
        shard_ctx.activate()
        shard_ctx.reads.confirm_leadership()
        again = partial(_begin, node, session, shard_ctx, parts, asked_at, polls_left - 1)
        node.registry.timers.at(node.clock.monotonic_ns() + POLL_NS, again)
        return
    try:
        if not may_read:
            raise CommandError(_NOT_LEADER.format(shard=shard_ctx.shard.group))
        node.server.rdb_sender.begin(session, [shard_ctx.shard.group], parts, is_file=False)
    except CommandError as error:
        node.registry.unblock(session, error.as_reply())
