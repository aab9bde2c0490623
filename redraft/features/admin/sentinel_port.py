"""The commands of `sentinel-port`: those that clients use at a Redis Sentinel (Redis: sentinel.c).

The port has its own table. It takes the declarations from the data port's, and replaces the handlers whose replies
differ. Its password gives no other rights: the session stays unauthenticated as far as the node's users are concerned.
"""

from __future__ import annotations

import hmac
import logging
import os
from functools import cache, partial
from typing import Any

from redraft.acl.user import DEFAULT_USER
from redraft.commands import errors
from redraft.commands.command import Handler
from redraft.commands.table import TABLE, CommandTable
from redraft.commands.traits import WHILE_SUBSCRIBED
from redraft.errors import CommandError
from redraft.features.monitoring.commands.info import SECTIONS, format_sections
from redraft.features.sentinel.commands import sentinel_section
from redraft.features.sentinel.discovery import SentinelDiscovery
from redraft.features.sentinel.link import SentinelLink
from redraft.node.commands.connection import AUTH_WITHOUT_PASSWORD
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.client_info import describe
from redraft.node.sessions.hello import HELLO_NEEDS_AUTH, checked_name, parse_hello
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.sessions.subscriptions import NAMED, PATTERN, ChannelKind
from redraft.resp.reply import OK, Map, Pushes, Verbatim
from redraft.shard.invocation import INTERNAL_ERROR, depends_on_machine

log = logging.getLogger("redraft.node")

MAX_ARGUMENTS = 128
MAX_SUBSCRIPTIONS = 128
MAX_CHANNEL_BYTES = 256
_SERVER_FIELDS = ("redis_version", "arch_bits", "process_id", "run_id", "uptime_in_seconds", "uptime_in_days")


def serve_as_sentinel(node: Node, session: Session) -> None:
    """Make a new session a client of the Sentinel port."""
    session.set_authenticated(False)
    session.link = SentinelLink(session, node.registry, node.clock, _PortContext(node, session).execute)
    node.registry.sentinel_clients[session] = None
    node.registry.census.note(session)


class _PortContext(SessionContext):
    """One connection's login, and the first argument of its handlers."""

    def __init__(self, node: Node, session: Session) -> None:
        super().__init__(node, node.first_shard)
        self.session = session
        self.table = _table()
        self._has_logged_in = not node.settings.sentinel_password

    @property
    def is_authenticated(self) -> bool:
        return self._has_logged_in or not self.node.settings.sentinel_password

    def log_in(self, user: bytes, password: bytes) -> None:
        expected = self.node.settings.sentinel_password
        if user != DEFAULT_USER or (expected and not hmac.compare_digest(password, expected)):
            raise CommandError(errors.WRONG_PASS)
        self._has_logged_in = True

    def execute(self, argv: list[bytes]) -> Any:
        """Return the reply or the error of a call."""
        try:
            command = self.session.last_command = self.table.lookup(argv)
            if not (self.is_authenticated or "no_auth" in command.flags):
                raise CommandError(errors.NO_AUTH)
            if self.session.is_resp2_subscriber and WHILE_SUBSCRIBED not in command.traits:
                raise CommandError(errors.SUBSCRIBER_MODE.format(name=command.name))
            if command.handler is None or len(argv) > MAX_ARGUMENTS:
                raise errors.wrong_arity(command.name)
            return command.handler(self, argv)
        except CommandError as error:
            return error.as_reply()
        except Exception as error:
            if depends_on_machine(error):
                raise
            log.exception("internal error in a command at the Sentinel port")
            return CommandError(INTERNAL_ERROR)


def _auth(context: _PortContext, argv: list[bytes]) -> Any:
    if len(argv) > 3:
        raise CommandError(errors.SYNTAX)
    if len(argv) == 2 and not context.node.settings.sentinel_password:
        raise CommandError(AUTH_WITHOUT_PASSWORD)
    context.log_in(argv[1] if len(argv) == 3 else DEFAULT_USER, argv[-1])
    return OK


def _hello(context: _PortContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    if node.features[SentinelDiscovery].refuses_handshake(session):
        node.registry.disconnect(session)
        return NO_REPLY
    request = parse_hello(argv, session.protocol)
    if request.credentials is not None:
        context.log_in(*request.credentials)
    if not context.is_authenticated:
        raise CommandError(HELLO_NEEDS_AUTH)
    if request.name is not None:
        session.details.name = checked_name(request.name)
    session.set_protocol(request.protocol)
    return Map(
        [
            (b"server", b"redis"),
            (b"version", str(node.redis_version()).encode()),
            (b"proto", request.protocol),
            (b"id", session.id),
            (b"mode", b"sentinel"),
            (b"modules", []),
        ]
    )


def _role(context: _PortContext, argv: list[bytes]) -> Any:
    name = context.node.settings.sentinel_master_name
    return [b"sentinel", [os.fsencode(name)] if name else []]


def _info(context: _PortContext, argv: list[bytes]) -> Any:
    """Report nothing about the data, its clients or the node's files."""
    node = context.node
    server, channels = SECTIONS["server"][1](node), node.features[SentinelDiscovery].port_channels
    sections: dict[str, dict[str, object]] = {
        "Server": {
            **{name: server[name] for name in _SERVER_FIELDS},
            "redis_mode": "sentinel",
            "tcp_port": node.settings.sentinel_port,
        },
        "Clients": {"connected_clients": len(node.registry.sentinel_clients), "maxclients": node.settings.maxclients},
        "Stats": {"pubsub_channels": channels.count(NAMED), "pubsub_patterns": channels.count(PATTERN)},
        "CPU": SECTIONS["cpu"][1](node),
        "Sentinel": sentinel_section(context),
    }
    asked = {word.lower() for word in argv[1:]}
    if asked and asked.isdisjoint((b"default", b"all", b"everything")):
        sections = {title: fields for title, fields in sections.items() if title.lower().encode() in asked}
    return format_sections(sections)


def _client_list(context: _PortContext, argv: list[bytes]) -> Any:
    if len(argv) > 2:
        raise CommandError("ERR CLIENT LIST takes no filters at the Sentinel port")
    lines = [describe(each, context.node) for each in context.node.registry.sentinel_clients]
    return Verbatim("txt", "".join(lines).encode("latin-1"))


def _subscribe(kind: ChannelKind, context: _PortContext, argv: list[bytes]) -> Any:
    session = context.session
    names = {*argv[1:], *(session.subscriptions.by_kind[kind] if session.subscriptions else ())}
    if len(names) > MAX_SUBSCRIPTIONS or max(map(len, names)) > MAX_CHANNEL_BYTES:
        raise CommandError(
            f"ERR a Sentinel connection may subscribe to {MAX_SUBSCRIPTIONS} names of up to {MAX_CHANNEL_BYTES} bytes"
        )
    return Pushes(context.node.features[SentinelDiscovery].port_channels.subscribe(session, kind, argv[1:]))


def _unsubscribe(kind: ChannelKind, context: _PortContext, argv: list[bytes]) -> Any:
    return Pushes(context.node.features[SentinelDiscovery].port_channels.unsubscribe(context.session, kind, argv[1:]))


def _publish(context: _PortContext, argv: list[bytes]) -> Any:
    if argv[1] == b"__sentinel__:hello":
        raise CommandError("ERR redraft nodes cannot form a quorum with Redis Sentinels")
    raise CommandError("ERR Only HELLO messages are accepted by Sentinel instances.")


_UNCHANGED = ("client", "command", "ping", "quit", "sentinel")
_CLIENT_SUBCOMMANDS = (b"getname", b"id", b"info", b"list", b"setinfo", b"setname")
_HANDLERS: dict[str, Handler] = {
    "auth": _auth,
    "client|list": _client_list,
    "hello": _hello,
    "info": _info,
    "psubscribe": partial(_subscribe, PATTERN),
    "publish": _publish,
    "punsubscribe": partial(_unsubscribe, PATTERN),
    "role": _role,
    "subscribe": partial(_subscribe, NAMED),
    "unsubscribe": partial(_unsubscribe, NAMED),
}


@cache
def _table() -> CommandTable:
    table = CommandTable()
    for command in [each.copy() for each in TABLE if each.name in (*_UNCHANGED, *_HANDLERS)]:
        if command.name == "client":
            command.subcommands = {name: command.subcommands[name] for name in _CLIENT_SUBCOMMANDS}
        for each in (command, *command.subcommands.values()):
            each.handler = _HANDLERS.get(each.name, each.handler)
        table.add(command)
    return table
