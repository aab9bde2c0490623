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
from redraft.errors import CommandError
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.node.clients.sync_request import Parts
from redraft.node.node import Node, SessionContext
from redraft.node.shards.context import Side
from redraft.resp.reply import OK

_ELSEWHERE = "ERR this node does not have all shards: use redraft export, which reads from all nodes"
_NOT_LED = "ERR another node leads shard {shard}: send the command to the leader"
LOOK_NS, LOOKS = 20_000_000, 50
_OPTIONS = (b"capa", b"rdb-only", b"rdb-filter-only", b"listening-port", b"ip-address")
REPLICA, NO_KEYS, NO_FUNCTIONS = "replica", "no-keys", "no-functions"
"""Session flags set by REPLCONF: the client is a Redis replica, or wants keys or functions omitted."""
NO_REPLICAS = "NOMASTERLINK Redis replicas are not supported: use redraft export and redraft changes"
"""On NOMASTERLINK a Redis replica retries once per second; on other errors it would retry in a tight loop."""


@command(
    "SYNC", 1, "admin noscript no_async_loading no_multi", group="server", since="1.0.0",
    summary="Send all data as an RDB file", traits="after_replies in_place",
)  # fmt: skip
def sync(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    if REPLICA in session.flags:
        raise CommandError(NO_REPLICAS)
    if not all(side.shard.raft.id in side.shard.raft.conf.members() for side in node.sides):
        raise CommandError(_ELSEWHERE)
    parts = Parts(keys=NO_KEYS not in session.flags, functions=NO_FUNCTIONS not in session.flags)
    node.copier.begin(session, [side.shard.group for side in node.sides], parts, is_file=True)
    node.desk.block(session, Blocked("copy"))
    return NO_REPLY


@command(
    "PSYNC", -3, "admin noscript no_async_loading no_multi", group="server", since="2.8.0",
    summary="Like SYNC, preceded by a FULLRESYNC line", traits="after_replies in_place",
    syntax="replicationid offset",
)  # fmt: skip
def psync(context: SessionContext, argv: list[bytes]) -> Any:
    reply = sync(context, argv)
    node = context.node
    context.session.out.append(b"+FULLRESYNC %s %d\r\n" % (node.run_id.encode(), context.side.shard.applied.index))
    return reply


@command(
    "REPLCONF", -1, "admin noscript loading stale allow_busy", group="server", since="3.0.0",
    summary="Declare client capabilities and filters before SYNC", traits="in_place",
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
            _leave_out(context.session, value)
    return OK


def _leave_out(session: Session, wanted: bytes) -> None:
    """Apply `rdb-filter-only`: include only functions, or nothing if `wanted` is empty. Raises CommandError."""
    session.flags |= {NO_KEYS, NO_FUNCTIONS}
    for word in wanted.split():
        if word.lower() != b"functions":
            raise CommandError(f"ERR Unsupported rdb-filter-only option: {word.decode('latin-1')}")
        session.flags.discard(NO_FUNCTIONS)


@command(
    "REDRAFT EXPORT", 3, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    summary="Send the RDB records of a shard that this node leads",
    traits="after_replies in_place",
)  # fmt: skip
def export(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    number = parse.integer_in(argv[2], 1, len(node.sides), f"ERR shard must be between 1 and {len(node.sides)}")
    side = node.sides[number - 1]
    node.desk.block(session, Blocked("copy"))
    _begin(node, session, side, next(node.desk.moments), LOOKS)
    return NO_REPLY


def _begin(node: Node, session: Session, side: Side, asked_at: int, looks: int) -> None:
    """Start the export once this node holds the lease or has a read index newer than sequence number `asked_at`."""
    if session.closed:
        return
    may_read = side.leadership.permission() is not None or side.reads.confirmed_as_of > asked_at
    if not may_read and side.shard.raft.leader is not None and looks:
        side.stir()
        side.reads.ask_majority()
        again = partial(_begin, node, session, side, asked_at, looks - 1)
        node.desk.timers.at(node.clock.monotonic_ns() + LOOK_NS, again)
        return
    try:
        if not may_read:
            raise CommandError(_NOT_LED.format(shard=side.shard.group))
        node.copier.begin(session, [side.shard.group], is_file=False)
    except CommandError as error:
        node.desk.unblock(session, error)
