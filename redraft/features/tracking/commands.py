"""The CLIENT subcommands of client-side caching (Redis: networking.c, tracking.c). See `features.tracking`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.errors import printable
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.features.tracking.service import TrackingService
from redraft.levels import SHARD_FEED
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.sessions.session_state import TrackingMode
from redraft.resp.reply import OK, Map, SetReply

_NO_TARGET = "ERR The client ID you want redirect to does not exist"
_SWITCH = (
    "ERR You can't switch {} before disabling tracking for this client, and then re-enabling it with a different mode."
)
_OVERLAP = "ERR Prefix '{}' overlaps with {} prefix '{}'. Prefixes for a single client must not overlap."

_command = partial(command, flags="noscript loading stale", group="connection", acl="connection")


@_command(
    "CLIENT TRACKING", -3, since="6.0.0", summary="Turn invalidation messages for client-side caching on or off",
    syntax="status=(ON|OFF) [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
    traits="after_replies",
)  # fmt: skip
def client_tracking(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    mode = _parse_options(node, argv[3:])
    apply = partial(_apply, node, session, argv[2].lower(), mode, in_transaction=context.in_transaction)
    if (
        mode.redirect
        and not context.in_transaction
        and node.features[TrackingService].redirects.exists(mode.redirect) is None
    ):
        node.registry.hold(session)
        node.features[TrackingService].redirects.look_up(mode.redirect, partial(_on_looked_up, node, session, apply))
        return NO_REPLY
    return apply()


def _on_looked_up(node: Node, session: Session, apply: Callable[[], Any], exists: bool) -> None:
    node.registry.unblock(session, NO_REPLY)
    if not session.closed:
        try:
            session.reply(apply() if exists else CommandError(_NO_TARGET))
        except CommandError as error:
            session.reply(error.as_reply())


def _apply(node: Node, session: Session, status: bytes, mode: TrackingMode, *, in_transaction: bool) -> Any:
    if status == b"off":
        node.features[TrackingService].disable(session)
        return OK
    if status != b"on":
        raise CommandError(errors.SYNTAX)
    _check_mode(mode, session.tracking)
    if node.loading:
        raise CommandError(errors.LOADING)
    if session.is_internal or not node.policy.level_wait.expects(SHARD_FEED):
        raise errors.newer_command("client|tracking", SHARD_FEED, node.table.level)
    current = session.tracking or TrackingMode()
    mode.caching = current.caching
    if mode.bcast:
        mode.prefixes = tuple(sorted({*current.prefixes, *(mode.prefixes or [b""])}))
    node.features[TrackingService].enable(session, mode, in_transaction=in_transaction)
    return OK


def _parse_options(node: Node, arguments: list[bytes]) -> TrackingMode:
    flags, prefixes, redirect = set(), [], 0
    words = iter(arguments)
    for option in map(bytes.lower, words):
        if option in (b"bcast", b"optin", b"optout", b"noloop"):
            flags.add(option)
        elif option not in (b"prefix", b"redirect") or (value := next(words, None)) is None:
            raise CommandError(errors.SYNTAX)
        elif option == b"prefix":
            prefixes.append(value)
        elif redirect:
            raise CommandError("ERR A client can only redirect to a single other client")
        elif (redirect := parse.integer(value)) <= 0 or node.features[TrackingService].redirects.exists(
            redirect
        ) is False:
            raise CommandError(_NO_TARGET)
    return TrackingMode(
        bcast=b"bcast" in flags,
        optin=b"optin" in flags,
        optout=b"optout" in flags,
        noloop=b"noloop" in flags,
        prefixes=tuple(prefixes),
        redirect=redirect,
    )


def _check_mode(mode: TrackingMode, current: TrackingMode | None) -> None:
    if mode.prefixes and not mode.bcast:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if current is not None and current.bcast != mode.bcast:
        raise CommandError(_SWITCH.format("BCAST mode on/off"))
    if mode.bcast and (mode.optin or mode.optout):
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if mode.optin and mode.optout:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if current is not None and ((mode.optin and current.optout) or (mode.optout and current.optin)):
        raise CommandError(_SWITCH.format("OPTIN/OPTOUT mode"))
    _check_prefixes(mode.prefixes, () if current is None else current.prefixes)


def _check_prefixes(added: tuple[bytes, ...], existing: tuple[bytes, ...]) -> None:
    """Report the first added prefix that overlaps another. Sorting avoids comparing all pairs."""
    overlapping: set[bytes] = set()
    root = None
    for prefix in sorted([*added, *existing]):
        if root is not None and prefix.startswith(root):
            overlapping.update((root, prefix))
        else:
            root = prefix
    for position, prefix in enumerate(added):
        if prefix in overlapping:
            for which, others in (("an existing", existing), ("another provided", added[position + 1 :])):
                for other in others:
                    if prefix.startswith(other) or other.startswith(prefix):
                        raise CommandError(_OVERLAP.format(printable(prefix), which, printable(other)))


@_command(
    "CLIENT CACHING", 3, since="6.0.0", summary="Choose whether the next command's keys are tracked",
    syntax="mode=(YES|NO)", traits="sets_caching",
)  # fmt: skip
def client_caching(context: SessionContext, argv: list[bytes]) -> Any:
    mode, choice = context.session.tracking, argv[2].lower()
    if mode is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            "enabled"
        )
    if choice not in (b"yes", b"no"):
        raise CommandError(errors.SYNTAX)
    if choice == b"yes" and not mode.optin:
        raise CommandError("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
    if choice == b"no" and not mode.optout:
        raise CommandError("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
    mode.caching = not context.in_transaction  # in a transaction, the gate has already applied it
    return OK


@_command("CLIENT GETREDIR", 2, since="6.0.0", summary="Return the id of the client that gets the invalidations")
def client_getredir(context: SessionContext, argv: list[bytes]) -> Any:
    mode = context.session.tracking
    return -1 if mode is None else mode.redirect


@_command("CLIENT TRACKINGINFO", 2, since="6.2.0", summary="Return the connection's tracking options")
def client_trackinginfo(context: SessionContext, argv: list[bytes]) -> Any:
    mode = context.session.tracking or TrackingMode(redirect=-1)
    flags = {
        b"off" if context.session.tracking is None else b"on": True,
        b"bcast": mode.bcast,
        b"optin": mode.optin,
        b"caching-yes": mode.optin and mode.caching,
        b"optout": mode.optout,
        b"caching-no": mode.optout and mode.caching,
        b"noloop": mode.noloop,
        b"broken_redirect": mode.is_redirect_broken,
    }
    names = SetReply([name for name, is_set in flags.items() if is_set])
    return Map([(b"flags", names), (b"redirect", mode.redirect), (b"prefixes", [*mode.prefixes])])
