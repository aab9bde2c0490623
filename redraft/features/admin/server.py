"""Server commands: TIME SAVE BGSAVE LASTSAVE SHUTDOWN ROLE MONITOR LOLWUT (Redis: server.c, rdb.c, lolwut.c).

A save flushes the memtable to the image. Writes are durable without it; it only shortens the next startup.
"""

from __future__ import annotations

from collections.abc import Callable
from types import NoneType
from typing import Any

from redraft import __version__
from redraft.commands import errors
from redraft.commands.context import Context
from redraft.commands.modules import module_versions
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.node.admission.redirect import host_and_port
from redraft.node.base.state import ShutdownRequest
from redraft.node.commands.secrets import subcommand_arguments
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.gather import (
    CHANGE,
    DISK_WORK,
    FAILURE,
    acknowledge,
    acknowledge_flush,
    async_node_operation,
    node_operation,
)
from redraft.node.sessions.session import NO_REPLY
from redraft.node.summary import replication, totals
from redraft.resp.reply import Map, Status, Verbatim

_SAVE_IN_PROGRESS = "ERR Background save already in progress"


@command(
    "TIME", 1, "loading stale fast", group="server", since="2.6.0", summary="Return the replicated clock: seconds, µs",
    tips=("nondeterministic_output",), traits="returns_time",
)  # fmt: skip
def time(context: SessionContext, argv: list[bytes]) -> Any:
    """In a transaction, use the clock of its shard, which is the one that its keys expire by."""
    now_us = context.shard_ctx.clocks.now_us()
    if context.in_transaction:
        now_us = context.session.exec_time_us = context.session.exec_time_us or now_us
    return [b"%d" % (now_us // 1_000_000), b"%d" % (now_us % 1_000_000)]


@command(
    "SAVE", 1, "admin noscript no_async_loading no_multi", group="server", since="1.0.0",
    summary="Flush the memtable to disk and wait", complexity="O(N) where N is the number of changed keys",
    traits="after_replies while_unconfirmed",
)  # fmt: skip
def save(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather_from_data(_flush, None, acknowledge_flush)


@async_node_operation("save", NoneType, FAILURE, DISK_WORK)
def _flush(node: Node, request: None, respond: Callable[[str | None], None]) -> None:
    node.flush(respond)


@node_operation("background-save", NoneType, bool, CHANGE)
def _start_flush(node: Node, request: None) -> bool:
    """Start or schedule a flush, and return whether one was in progress."""
    was_busy = totals.flushes(node).in_progress
    node.flush()
    return was_busy


@command(
    "BGSAVE", -1, "admin noscript no_async_loading", group="server", since="1.0.0",
    summary="Flush the memtable to disk in the background", complexity="O(1)", syntax="[SCHEDULE]^3.2.2",
    traits="while_unconfirmed",
)  # fmt: skip
def bgsave(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) == 2 and argv[1].lower() == b"cancel":
        if totals.flushes(context.node).in_progress:
            raise CommandError("ERR BGSAVE CANCEL is not supported: a flush always runs to completion")
        raise CommandError("ERR Background saving is currently not in progress or scheduled")
    scheduled = len(argv) == 2 and argv[1].lower() == b"schedule"
    if len(argv) > 1 and not scheduled:
        raise CommandError(errors.SYNTAX)
    if not scheduled and totals.flushes(context.node).in_progress:
        raise CommandError(_SAVE_IN_PROGRESS)

    def reply(were_busy: list[bool]) -> Status:
        return Status(b"Background saving scheduled" if scheduled and any(were_busy) else b"Background saving started")

    return context.gather_from_data(_start_flush, None, reply)


@command(
    "BGREWRITEAOF", 1, "admin noscript no_async_loading", group="server", since="1.0.0",
    summary="Flush the memtable in the background so that the log can be compacted", complexity="O(1)",
    traits="while_unconfirmed",
)  # fmt: skip
def bgrewriteaof(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather_from_data(
        _start_flush, None, lambda _: Status(b"Background append only file rewriting started")
    )


@command(
    "LASTSAVE", 1, "loading stale fast", group="server", since="1.0.0", acl="admin dangerous",
    summary="Return the Unix time of the last save", tips=("nondeterministic_output",),
)  # fmt: skip
def lastsave(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather_from_data(_last_save_s, None, min)


@node_operation("last-save", NoneType, int)
def _last_save_s(node: Node, request: None) -> int:
    return totals.flushes(node).last_save_s


@command(
    "SHUTDOWN", -1, "admin noscript loading stale no_multi allow_busy", group="server", since="1.0.0",
    summary="Stop the node; NOSAVE skips the final flush, so the next startup replays the log",
    complexity="O(N) where N is the number of changed keys",
    syntax="[NOSAVE|SAVE] [NOW]^7.0.0 [FORCE]^7.0.0 [ABORT]^7.0.0 [FAILOVER]^9.0.0",
    traits="after_replies saves_first while_unconfirmed",
)  # fmt: skip
def shutdown(context: SessionContext, argv: list[bytes]) -> Any:
    words = [word.lower() for word in argv[1:]]
    if b"safe" in words:
        raise CommandError("ERR SHUTDOWN SAFE is not supported: check the other nodes with redraft status first")
    # FAILOVER asks for the leadership transfer that every shutdown attempts.
    if len(words) > 4 or any(
        word not in (b"save", b"nosave", b"now", b"force", b"abort", b"failover") for word in words
    ):
        raise CommandError(errors.SYNTAX)
    if (b"abort" in words and len(words) > 1) or {b"save", b"nosave"} <= set(words):
        raise CommandError(errors.SYNTAX)
    if b"abort" in words:
        raise CommandError("ERR No shutdown in progress.")
    node, flush = context.node, b"nosave" not in words
    shared = node.server.shared_config if node.clients.siblings.is_shared(context.session) else None
    if shared is not None and shared.stop_all(flush=flush):
        node.scripting.busy.stop()
    else:
        node.shutdown_requested = ShutdownRequest(flush)
    node.registry.block(context.session, Blocked(WaitKind.PEER))  # a later reply would be mistaken for this command's
    return NO_REPLY


@command(
    "ROLE", 1, "noscript loading stale fast", group="server", since="2.8.12", acl="admin dangerous",
    summary="Report the node's role as master or replica",
)  # fmt: skip
def role(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    if (master := replication.reported_master(node, context.session)) is None:
        replicas = [
            [*map(_text, host_and_port(node.network.members.address(member))), _text(follower.offset)]
            for member, follower in replication.connected_replicas(node).items()
        ]
        return [b"master", replication.offset(node) if replication.followers(node) else 0, replicas]
    host, port, is_connected = master
    return [b"slave", host.encode(), port, b"connected" if is_connected else b"connect", replication.offset(node)]


def _text(value: object) -> bytes:
    return str(value).encode()


@command(
    "MONITOR", 1, "admin noscript loading stale", group="server", since="1.0.0",
    summary="Stream every command that this node receives", traits="after_replies while_unconfirmed",
)  # fmt: skip
def monitor(context: SessionContext, argv: list[bytes]) -> Any:
    session = context.session
    if context.in_transaction:
        raise CommandError("ERR MONITOR isn't allowed for DENY BLOCKING client")
    if session.monitor:
        return NO_REPLY
    context.node.stats.recorder.add_monitor(session)
    return context.gather(_await_subscription, None, acknowledge)


@node_operation("monitor-barrier", NoneType, NoneType)
def _await_subscription(node: Node, request: None) -> None:
    """Messages are ordered, so a sibling that answers has seen the subscription (`stats.sibling_monitors`)."""


_RAFT = r"""
              ~  ~~   |>    ~~
         ~~  ~        |         ~
     ~       _________|_________     ~~
   ~~  ~~   (=)=(=)=(=)=(=)=(=)=)  ~
  ~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~~
"""


@command(
    "LOLWUT", -1, "readonly fast", group="server", since="5.0.0", acl="read",
    summary="Draw a raft and show the version", syntax="[VERSION version]",
)  # fmt: skip
def lolwut(context: Context, argv: list[bytes]) -> Any:
    version = context.redis_version()
    return Verbatim("txt", f"{_RAFT.lstrip(chr(10))}\nredraft {__version__}\nRedis ver. {version}\n".encode())


container("MODULE", -2, group="server", since="4.0.0", summary="Module commands; modules cannot be loaded")

_MODULES = "ERR Error loading the extension: redraft does not support modules"


@command(
    "MODULE LIST", 2, "admin noscript", group="server", since="4.0.0", summary="List the built-in modules",
    tips=("nondeterministic_output_order",), traits="while_unconfirmed",
)  # fmt: skip
def module_list(context: SessionContext, argv: list[bytes]) -> Any:
    versions = module_versions(context.node.table.level).items()
    return [Map([(b"name", name.encode()), (b"ver", ver), (b"path", b""), (b"args", [])]) for name, ver in versions]


def _refuse_module(context: SessionContext, argv: list[bytes]) -> Any:
    raise CommandError(_MODULES)


for _name, _arity, _since, _syntax in (
    ("LOAD", -3, "4.0.0", "path [arg...]"),
    ("LOADEX", -3, "7.0.0", "path configs=[CONFIG {name value}]... args=[ARGS {arg}...]"),
    ("UNLOAD", 3, "4.0.0", "name"),
):
    command(
        f"MODULE {_name}", _arity, "admin noscript no_async_loading", group="server", since=_since,
        summary="Return an error: modules are not supported", enabled_by="enable-module-command",
        syntax=_syntax, secrets=subcommand_arguments,
    )(_refuse_module)  # fmt: skip
