"""Joins an existing cluster to obtain a new node's identity."""

from __future__ import annotations

import logging
import socket
import ssl
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import trio

from redraft.common.addresses import is_loopback, is_wildcard, split_address
from redraft.common.log_throttle import LogThrottle
from redraft.config.settings import Settings
from redraft.error_codes import NOT_BOOTSTRAPPED
from redraft.errors import EXIT_USAGE, UserError, reason_of
from redraft.features.users.access_state import AccessState
from redraft.levels import NEWEST
from redraft.node.transport.handshake import HandshakeError, join_proof
from redraft.server.loop.node_login import explain_failed_login, log_in
from redraft.server.loop.peer_dialer import PeerClosedError, ask, ask_or_error
from redraft.server.net.connection import Listener
from redraft.server.net.stream import Stream, connect
from redraft.storage.directory import FORMAT, JOINING_FILE, NodeIdentity, joining_incarnation, save_access_state

log = logging.getLogger("redraft.cluster")

TIMEOUT_SECONDS = 60.0
PAUSE_SECONDS = 0.5
REPLY_TIMEOUT_SECONDS = 15.0
"""Timeout of one attempt; longer than the remote node takes to report its own timeout."""
RETRYABLE_PREFIXES = ("CLUSTERDOWN", "UNKNOWN", "LOADING")


def check_reachable(address: str) -> None:
    """Raise UserError if peers could not dial `address` because it is empty or a wildcard."""
    if not address or is_wildcard(address):
        raise UserError("this node has no address that peers can connect to: set --announce-address")


async def _is_own_address(address: str, listeners: Sequence[Listener]) -> bool:
    """Whether `address` resolves only to this node's own listeners."""
    try:
        found = await trio.socket.getaddrinfo(*split_address(address), type=socket.SOCK_STREAM)
    except OSError:
        return False
    own = {each.socket.getsockname()[:2] for each in listeners if not (each.unix or each.shared)}
    return {place[:2] for *_, place in found} <= own


def is_retryable(error: HandshakeError) -> bool:
    """Whether a member's refusal may be temporary."""
    return (
        isinstance(error, PeerClosedError)
        or NOT_BOOTSTRAPPED.matches(error)
        or any(prefix in str(error) for prefix in RETRYABLE_PREFIXES)
    )


async def join_cluster(
    settings: Settings, address: str, context: ssl.SSLContext | None, listeners: Sequence[Listener] = ()
) -> NodeIdentity:
    """Join the cluster as `address` and return the new identity. Raises UserError on rejection or timeout."""
    check_reachable(address)
    if settings.join == address or await _is_own_address(settings.join, listeners):
        raise UserError(
            f"{settings.join} is this node itself: --join needs the address of an existing member",
            exit_code=EXIT_USAGE,
        )
    directory = Path(settings.dir)
    is_new = not directory.exists()
    log_throttle = LogThrottle(time.monotonic_ns)
    what, why = f"cannot reach {settings.join}", "timed out"
    with trio.move_on_after(TIMEOUT_SECONDS):
        while True:
            try:
                with trio.fail_after(REPLY_TIMEOUT_SECONDS):
                    return await _try_join(settings, address, context)
            except HandshakeError as error:
                text = explain_failed_login(error, settings.cluster_secret, settings.requirepass) or str(error)
                if not is_retryable(error):
                    (directory / JOINING_FILE).unlink(missing_ok=True)
                    if is_new:
                        with suppress(OSError):
                            directory.rmdir()
                    raise UserError(f"cannot join the cluster at {settings.join}: {text}") from error
                if context is None and isinstance(error, PeerClosedError):
                    text += "; if that is a tls-port, this node needs tls-cluster, too"
                what, why = f"cannot join the cluster at {settings.join}", text
            except OSError as error:
                what, why = f"cannot reach {settings.join}", reason_of(error)
            except trio.TooSlowError:
                what, why = f"cannot reach {settings.join}", "timed out"
            log_throttle.warning(log, "", "%s yet: %s", what, why)
            await trio.sleep(PAUSE_SECONDS)
    raise UserError(f"{what}: {why}")


async def _check_addresses(stream: Stream, address: str) -> None:
    """When joining across machines, raise UserError if either node advertises a loopback address.

    Also raises OSError, HandshakeError.
    """
    status = await ask(stream, b"REDRAFT", b"STATUS")
    there = dict(zip(status[::2], status[1::2], strict=False)).get(b"address", b"") if isinstance(status, list) else b""
    for who, each in (("this node", address), ("the --join target", there.decode("latin-1"))):
        if is_loopback(each.rpartition(":")[0].strip("[]")):
            raise UserError(
                f"other machines cannot reach {who} at {each}: list a reachable address first in its bind "
                "option, or set --announce-address HOST:PORT"
            )


async def _passwords_to_inherit(stream: Stream, settings: Settings) -> tuple[bytes, ...] | None:
    """Read `AccessState.inherited` from a member, so that this node is protected from its first client on. Raises
    OSError, HandshakeError."""
    if settings.requirepass or not settings.cluster_secret:
        return None
    reply = await ask_or_error(stream, b"ACL", b"GETUSER", b"default")
    if isinstance(reply, list):
        fields = dict(zip(reply[::2], reply[1::2], strict=False))
        return None if b"nopass" in fields.get(b"flags", ()) else tuple(fields.get(b"passwords", ()))
    # ACL is renamed there, so the passwords must come over the peer links.
    return None if "without any password" in str(await ask_or_error(stream, b"AUTH", b"")) else ()


async def _try_join(settings: Settings, address: str, context: ssl.SSLContext | None) -> NodeIdentity:
    async with await connect(settings.join, context) as stream:
        await log_in(stream, settings.cluster_secret, settings.requirepass)
        if not stream.is_local:
            await _check_addresses(stream, address)
        inherited = await _passwords_to_inherit(stream, settings)
        incarnation = joining_incarnation(Path(settings.dir))
        proof = join_proof(settings.cluster_secret, address, incarnation)
        reply = await ask(stream, b"REDRAFT", b"JOIN", address.encode(), incarnation.encode(), proof, b"%d" % NEWEST)
    if not isinstance(reply, list) or len(reply) < 4:
        raise HandshakeError("unexpected reply to REDRAFT JOIN")
    number, cluster_id, first_voters, addresses, *rest = reply
    save_access_state(Path(settings.dir), AccessState(inherited=inherited).encode())
    shared, version = ([*map(bytes.decode, rest[3])], rest[4]) if len(rest) > 4 else ([], 0)
    log.info("joined the cluster as node %d", number)
    return NodeIdentity(
        FORMAT,
        number,
        cluster_id.decode(),
        first_voters,
        _by_node(addresses),
        incarnation,
        shards=rest[0] if rest else 1,
        replicas=rest[1] if len(rest) > 1 else 0,
        incarnations=_by_node(rest[2]) if len(rest) > 2 else {},
        inherits_password=inherited is not None,
        settings=dict(zip(shared[::2], shared[1::2], strict=True)),
        settings_version=version,
    )


def _by_node(words: list[Any]) -> dict[int, str]:
    return {node: text.decode() for node, text in zip(words[::2], words[1::2], strict=True)}
