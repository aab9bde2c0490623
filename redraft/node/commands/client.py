"""CLIENT subcommands: inspect and manage connections (Redis: networking.c)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.node.clients.client_info import describe
from redraft.node.clients.hello import checked_name
from redraft.node.clients.incremental import Steps
from redraft.node.clients.session import NO_REPLY, ReplyMode, Session
from redraft.node.node import Node, SessionContext
from redraft.node.replica.blocking import end_early
from redraft.resp.reply import OK, Map, SetReply, Verbatim

CLIENT_TYPES = (b"normal", b"master", b"replica", b"slave", b"pubsub")

_NO_TRACKING = "ERR Client-side caching is not supported: this server sends no invalidation messages"

_user_command = partial(command, flags="noscript loading stale", group="connection", acl="connection")
_admin = partial(command, flags="admin noscript loading stale", group="connection", acl="connection")

container(
    "CLIENT", -2, group="connection", since="2.4.0", summary="Inspect and manage client connections",
    help_acl="connection",
)  # fmt: skip


def _list_reply(context: SessionContext, sessions: list[Session], argv: list[bytes]) -> Any:
    return context.answer(_describe_steps(context.session, context.node.steady_ms, sessions, argv))


def _describe_steps(caller: Session, now_ms: int, sessions: list[Session], argv: list[bytes]) -> Steps:
    own = describe(caller, now_ms, argv)
    lines = []
    for session in sessions:
        if not session.closed:
            lines.append(own if session is caller else describe(session, now_ms))
        yield
    return Verbatim("txt", "".join(lines).encode("latin-1"))


def _clients_by_id(node: Node) -> list[Session]:
    clients = (session for session in node.registry.clients.values() if session.link is None)
    return sorted(clients, key=lambda session: session.id)


@_user_command("CLIENT ID", 2, since="5.0.0", summary="Return the connection's id")
def client_id(context: SessionContext, argv: list[bytes]) -> Any:
    return context.session.id


@_user_command("CLIENT GETNAME", 2, since="2.6.9", summary="Return the connection's name")
def client_getname(context: SessionContext, argv: list[bytes]) -> Any:
    return context.session.name or None


@_user_command("CLIENT SETNAME", 3, since="2.6.9", summary="Name the connection", syntax="connection-name")
def client_setname(context: SessionContext, argv: list[bytes]) -> Any:
    context.session.name = checked_name(argv[2])
    return OK


@_user_command("CLIENT SETINFO", 4, since="7.2.0", summary="Record the name or version of the client library")
def client_setinfo(context: SessionContext, argv: list[bytes]) -> Any:
    option = argv[2].lower()
    if option not in (b"lib-name", b"lib-ver"):
        raise CommandError(f"ERR Unrecognized option '{errors.printable(argv[2])}'")
    if any(byte < 33 or byte > 126 for byte in argv[3]):
        raise CommandError(f"ERR {option.decode()} cannot contain spaces, newlines or special characters.")
    if option == b"lib-name":
        context.session.library_name = argv[3]
    else:
        context.session.library_version = argv[3]
    return OK


@_user_command("CLIENT INFO", 2, since="6.2.0", summary="Describe this connection", tips=("nondeterministic_output",))
def client_info(context: SessionContext, argv: list[bytes]) -> Any:
    return _list_reply(context, [context.session], argv)


@_admin(
    "CLIENT LIST", -2, since="2.4.0", summary="Describe all connections", tips=("nondeterministic_output",),
    syntax="[TYPE (NORMAL|MASTER|REPLICA|PUBSUB)]^5.0.0 id=[ID {client-id...}]^6.2.0",
    history="2.8.12 Shows `id`; 6.0.0 Shows `user`; 7.0.0 Shows `resp`, `multi-mem`, `rbs` and `rbp`; 7.0.3 Shows "
    "`ssub`",
)  # fmt: skip
def client_list(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    sessions = _clients_by_id(node)
    if len(argv) == 4 and argv[2].lower() == b"type":
        wanted = _client_type(argv[3])
        sessions = [session for session in sessions if _type_of(session) == wanted]
    elif len(argv) > 3 and argv[2].lower() == b"id":
        ids = [parse.integer(word, "ERR Invalid client ID") for word in argv[3:]]
        sessions = [node.registry.clients[number] for number in ids if number in node.registry.clients]
    elif len(argv) != 2:
        raise CommandError(errors.SYNTAX)
    return _list_reply(context, sessions, argv)


def _client_type(word: bytes) -> bytes:
    if word.lower() not in CLIENT_TYPES:
        raise CommandError(f"ERR Unknown client type '{errors.printable(word)}'")
    return word.lower()


def _type_of(session: Session) -> bytes:
    """Return the client type. Peers are not listed as clients, so it is never `master` or `replica`."""
    return b"normal" if session.subscriptions is None else b"pubsub"


@_admin(
    "CLIENT KILL", -3, since="2.4.0", summary="Close connections",
    syntax="filter=(ip:port!2.8.12|new-format=([ID client-id]^2.8.12|normal_master_slave_pubsub=[TYPE "
    "(NORMAL|MASTER^3.2.0|SLAVE|REPLICA^5.0.0|PUBSUB)]^2.8.12|[USER username]|[ADDR ip:port]|[LADDR "
    "ip:port]^6.2.0|[SKIPME yes/no])...)",
)  # fmt: skip
def client_kill(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) == 3:
        victims = [s for s in _clients_by_id(context.node) if s.address.encode() == argv[2]]
        if not victims:
            raise CommandError("ERR No such client")
        _kill(context, victims)
        return OK
    if len(argv) % 2:
        raise CommandError(errors.SYNTAX)
    filters: list[Callable[[Session], bool]] = []
    skip_me = True
    for word, value in zip(argv[2::2], argv[3::2], strict=True):
        option = word.lower()
        if option == b"id":
            number = parse.integer_in(value, 1, (1 << 63) - 1, "ERR client-id should be greater than 0")
            filters.append(lambda session, number=number: session.id == number)  # type: ignore[misc]
        elif option == b"type":
            wanted = _client_type(value)
            filters.append(lambda session, wanted=wanted: _type_of(session) == wanted)  # type: ignore[misc]
        elif option == b"addr":
            filters.append(lambda session, value=value: session.address.encode() == value)  # type: ignore[misc]
        elif option == b"laddr":
            filters.append(lambda session, value=value: session.local_address.encode() == value)  # type: ignore[misc]
        elif option == b"user":
            if value != b"default":
                raise CommandError(f"ERR No such user '{errors.printable(value)}'")
        elif option == b"skipme" and value.lower() in (b"yes", b"no"):
            skip_me = value.lower() == b"yes"
        else:
            raise CommandError(errors.SYNTAX)
    victims = [s for s in _clients_by_id(context.node) if all(matches(s) for matches in filters)]
    if skip_me:
        victims = [session for session in victims if session is not context.session]
    _kill(context, victims)
    return len(victims)


def _kill(context: SessionContext, victims: list[Session]) -> None:
    """Close the sessions: the caller's own after its reply, the others immediately."""
    for session in victims:
        if session is context.session:
            session.close_when_answered()
        elif context.node.transactions.waits.is_popping(session) or any(
            shard_ctx.forwarder.is_blocked_remotely(session) for shard_ctx in context.node.shards
        ):
            # Finish its blocking command first: the reply may hold a popped element that would otherwise be lost.
            context.node.registry.end_wait(session)
            session.close_when_answered()
        else:
            session.killed = True
        context.node.registry.outgoing[session] = None


@_admin(
    "CLIENT PAUSE", -3, since="2.9.50", summary="Pause clients for a number of milliseconds",
    syntax="timeout:integer mode=[WRITE|ALL]^6.2.0", traits="after_replies during_pause",
)  # fmt: skip
def client_pause(context: SessionContext, argv: list[bytes]) -> Any:
    writes_only = False
    if len(argv) > 4:
        raise errors.wrong_subcommand(argv)
    if len(argv) == 4 and argv[3].lower() in (b"write", b"all"):
        writes_only = argv[3].lower() == b"write"
    elif len(argv) == 4:
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    milliseconds = parse.integer(argv[2], "ERR timeout is not an integer or out of range")
    if milliseconds < 0:
        raise CommandError(errors.TIMEOUT_NEGATIVE)
    context.node.pause.begin(milliseconds, writes_only=writes_only)
    return OK


@_admin("CLIENT UNPAUSE", 2, since="6.2.0", summary="Resume paused clients", traits="during_pause")
def client_unpause(context: SessionContext, argv: list[bytes]) -> Any:
    context.node.pause.end()
    return OK


@_user_command(
    "CLIENT REPLY",
    3,
    since="3.2.0",
    summary="Turn replies on or off, or skip the next one",
    syntax="(ON|OFF|SKIP)",
    traits="after_replies",
)
def client_reply(context: SessionContext, argv: list[bytes]) -> Any:
    session = context.session
    mode = argv[2].lower()
    if mode == b"on":
        session.set_reply_mode(ReplyMode.ON)
    elif mode == b"off":
        session.set_reply_mode(ReplyMode.OFF)
    elif mode == b"skip":
        if session.reply_mode is not ReplyMode.OFF:
            session.set_reply_mode(ReplyMode.SKIP_NEXT)
    else:
        raise CommandError(errors.SYNTAX)
    return OK if mode == b"on" else NO_REPLY


@_user_command(
    "CLIENT ON-UNKNOWN-OUTCOME", 3, since="7.0.0", syntax="notices=(ERROR|CLOSE)",
    summary="Choose between an error and a disconnect when the leader fails with a command in flight",
)  # fmt: skip
def client_on_unknown_outcome(context: SessionContext, argv: list[bytes]) -> Any:
    chosen = argv[2].lower()
    if chosen not in (b"error", b"close"):
        raise CommandError(errors.SYNTAX)
    context.session.on_unknown_outcome = chosen.decode()
    return OK


@_user_command(
    "CLIENT REDIRECT", 3, since="7.0.0", syntax="where=(PROXY|MOVED)",
    summary="Choose whether commands for other nodes' keys are forwarded or answered with MOVED",
)  # fmt: skip
def client_redirect(context: SessionContext, argv: list[bytes]) -> Any:
    chosen = argv[2].lower()
    if chosen not in (b"proxy", b"moved"):
        raise CommandError(errors.SYNTAX)
    context.session.redirect = chosen.decode()
    return OK


@_admin(
    "CLIENT NO-EVICT", 3, since="7.0.0", summary="Set or clear this connection's no-evict flag",
    syntax="enabled=(ON|OFF)",
)  # fmt: skip
def client_no_evict(context: SessionContext, argv: list[bytes]) -> Any:
    return _set_flag(context.session, "no-evict", argv[2])


@_user_command("CLIENT NO-TOUCH", 3, since="7.2.0", summary="Choose whether this connection's reads affect LRU and LFU")
def client_no_touch(context: SessionContext, argv: list[bytes]) -> Any:
    return _set_flag(context.session, "no-touch", argv[2])


def _set_flag(session: Session, flag: str, word: bytes) -> Any:
    if word.lower() not in (b"on", b"off"):
        raise CommandError(errors.SYNTAX)
    if word.lower() == b"on":
        session.flags.add(flag)
    else:
        session.flags.discard(flag)
    return OK


@_user_command("CLIENT GETREDIR", 2, since="6.0.0", summary="Return -1: client tracking is not supported")
def client_getredir(context: SessionContext, argv: list[bytes]) -> Any:
    return -1


@_user_command("CLIENT TRACKINGINFO", 2, since="6.2.0", summary="Report that client tracking is off")
def client_trackinginfo(context: SessionContext, argv: list[bytes]) -> Any:
    return Map([(b"flags", SetReply([b"off"])), (b"redirect", -1), (b"prefixes", [])])


@_user_command(
    "CLIENT TRACKING", -3, since="6.0.0", summary="Turn client-side caching off; it cannot be turned on",
    syntax="status=(ON|OFF) [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
)  # fmt: skip
def client_tracking(context: SessionContext, argv: list[bytes]) -> Any:
    found: set[bytes] = set()
    position = 3
    while position < len(argv):
        option = argv[position].lower()
        has_value = position + 1 < len(argv)
        if option == b"redirect" and has_value:
            if option in found:
                raise CommandError("ERR A client can only redirect to a single other client")
            if parse.integer(argv[position + 1]) not in context.node.registry.clients:
                raise CommandError("ERR The client ID you want redirect to does not exist")
            position += 1
        elif option == b"prefix" and has_value:
            position += 1
        elif option not in (b"bcast", b"optin", b"optout", b"noloop"):
            raise CommandError(errors.SYNTAX)
        found.add(option)
        position += 1
    if argv[2].lower() == b"off":
        return OK
    if argv[2].lower() != b"on":
        raise CommandError(errors.SYNTAX)
    if b"prefix" in found and b"bcast" not in found:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if b"bcast" in found and found & {b"optin", b"optout"}:
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if found >= {b"optin", b"optout"}:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    raise CommandError(_NO_TRACKING)


@_user_command(
    "CLIENT CACHING", 3, since="6.0.0", summary="Return an error: client-side caching is not supported",
    syntax="mode=(YES|NO)",
)  # fmt: skip
def client_caching(context: SessionContext, argv: list[bytes]) -> Any:
    raise CommandError(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
    )


@_admin(
    "CLIENT UNBLOCK", -3, since="5.0.0", summary="End another connection's blocking command",
    syntax="client-id [TIMEOUT|ERROR]", traits="after_replies",
)  # fmt: skip
def client_unblock(context: SessionContext, argv: list[bytes]) -> Any:
    by_error = False
    if len(argv) > 4:
        raise errors.wrong_subcommand(argv)
    if len(argv) == 4 and argv[3].lower() in (b"timeout", b"error"):
        by_error = argv[3].lower() == b"error"
    elif len(argv) == 4:
        raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    node = context.node
    session = node.registry.clients.get(parse.integer(argv[2]))
    if session is None or node.transactions.waits.is_popping(session):
        return 0
    if not context.in_transaction and any(
        shard_ctx.blocking.unblock_and_reply(session, context.session, by_error=by_error) for shard_ctx in node.shards
    ):
        return NO_REPLY
    return int(end_early(node.registry, session, by_error=by_error))
