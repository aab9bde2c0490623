"""SYNC, PSYNC, REPLCONF and REDRAFT EXPORT: send an RDB snapshot to a client (Redis: replication.c).

`redis-cli --rdb` uses SYNC and other tools use PSYNC; both disconnect after the snapshot. No replication stream
follows, so a real Redis replica is rejected: it would serve the snapshot as current data. Replicas are recognized by
`REPLCONF capa psync2`, which tools do not send.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands import parse
from redraft.commands.errors import SYNTAX
from redraft.commands.table import command
from redraft.error_codes import NO_REPLICAS
from redraft.errors import CommandError
from redraft.node.commands.changes import parse_cut
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.sessions.sync_request import RdbContents
from redraft.node.shards.context import ShardContext
from redraft.node.status import replication
from redraft.rdb.formats import FORMATS, REDIS_7_0
from redraft.resp.reply import OK

_MISSING_SHARDS = "ERR this node does not have all shards: use redraft export, which reads from all nodes"
_NOT_LEADER = "ERR another node leads shard {shard}: send the command to the leader"
POLL_NS, MAX_POLLS = 20_000_000, 50
_OPTIONS = (b"capa", b"rdb-only", b"rdb-filter-only", b"listening-port", b"ip-address")
REPLICA, NO_KEYS, NO_FUNCTIONS = "replica", "no-keys", "no-functions"
"""Session flags set by REPLCONF: the client is a Redis replica, or wants keys or functions omitted."""


@command(
    "SYNC", 1, "admin noscript no_async_loading no_multi", group="server", since="1.0.0",
    summary="Send all data as an RDB file", traits="after_replies in_place while_unconfirmed",
)  # fmt: skip
def sync(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    if REPLICA in session.flags:
        raise CommandError(NO_REPLICAS)
    if not all(shard_ctx.shard.raft.id in shard_ctx.shard.raft.conf.members() for shard_ctx in node.listed_shards()):
        raise CommandError(_MISSING_SHARDS)
    parts = RdbContents(keys=NO_KEYS not in session.flags, functions=NO_FUNCTIONS not in session.flags)
    node.server.rdb_sender.begin(
        session, [shard_ctx.shard.group for shard_ctx in node.listed_shards()], parts, is_file=True
    )
    node.registry.block(session, Blocked(WaitKind.COPY))
    return NO_REPLY


@command(
    "PSYNC", -3, "admin noscript no_async_loading no_multi", group="server", since="2.8.0",
    summary="Like SYNC, preceded by a FULLRESYNC line", traits="after_replies in_place while_unconfirmed",
    syntax="replicationid offset",
)  # fmt: skip
def psync(context: SessionContext, argv: list[bytes]) -> Any:
    reply = sync(context, argv)
    node = context.node
    context.session.out.append(b"+FULLRESYNC %s %d\r\n" % (node.run_id.encode(), replication.offset(node)))
    return reply


@command(
    "REPLCONF", -1, "admin noscript loading stale allow_busy", group="server", since="3.0.0",
    summary="Declare client capabilities and filters before SYNC", traits="in_place while_unconfirmed",
)  # fmt: skip
def replconf(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) % 2 == 0:
        raise CommandError(SYNTAX)
    for name, value in zip(argv[1::2], argv[2::2], strict=True):
        if name.lower() not in _OPTIONS:
            raise CommandError(f"ERR Unrecognized REPLCONF option: {name.decode('latin-1')}")
        if (name.lower(), value.lower()) == (b"capa", b"psync2"):
            context.session.flags.add(REPLICA)
        if name.lower() == b"rdb-filter-only":
            _apply_rdb_filter(context.session, value)
    return OK


def _apply_rdb_filter(session: Session, wanted: bytes) -> None:
    """Apply `rdb-filter-only`: include only functions, or nothing if `wanted` is empty. Raises CommandError."""
    session.flags |= {NO_KEYS, NO_FUNCTIONS}
    for word in wanted.split():
        if word.lower() != b"functions":
            raise CommandError(f"ERR Unsupported rdb-filter-only option: {word.decode('latin-1')}")
        session.flags.discard(NO_FUNCTIONS)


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
        node.registry.unblock(session, error)
