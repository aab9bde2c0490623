"""Validates a gateway's options, and asks its seeds for the description of their cluster."""

from __future__ import annotations

import logging
import os
import ssl
import time
from typing import NamedTuple

import trio

from redraft.common.addresses import split_address
from redraft.common.log_throttle import LogThrottle
from redraft.config.options import BY_NAME
from redraft.config.settings import Settings
from redraft.errors import EXIT_USAGE, UserError, reason_of
from redraft.levels import GATEWAYS, NEWEST
from redraft.node.gateway.description import WRONG_KEY, ClusterDescription, read_description
from redraft.node.transport.handshake import NONCE_BYTES, HandshakeError
from redraft.server.loop.node_login import log_in
from redraft.server.loop.peer_dialer import HANDSHAKE_TIMEOUT_SECONDS, PeerClosedError, ask
from redraft.server.net.stream import connect
from redraft.server.startup.join import PAUSE_SECONDS, TIMEOUT_SECONDS, is_retryable

log = logging.getLogger("redraft.cluster")

MEMBER_OPTIONS = (
    "node-id", "initial-cluster", "initial-shards", "bootstrap", "await-cluster", "join", "rejoin", "processes",
    "shared-port", "archive-log", "redirect", "sentinel-port",
)  # fmt: skip
_TEMPORARY = ("BUSY", "max number of clients")


class Seed(NamedTuple):
    """A member that has described its cluster."""

    address: str
    is_local: bool
    description: ClusterDescription


def parse_seeds(settings: Settings) -> list[str]:
    """Validate the options of a gateway and return the addresses in `gateway`. Raises UserError."""
    for name in MEMBER_OPTIONS:
        if settings.value(BY_NAME[name]) != BY_NAME[name].default_value:
            raise UserError(f"{name} applies only to members: remove it, or remove gateway", exit_code=EXIT_USAGE)
    if settings.aclfile or any(settings.user_sources.lines.values()):
        raise UserError("a gateway has the cluster's users: remove aclfile and the user lines", exit_code=EXIT_USAGE)
    seeds = [*dict.fromkeys(map(str.strip, settings.gateway.split(",")))]
    for address in seeds:
        try:
            split_address(address)
        except ValueError as error:
            raise UserError(f"gateway: {error}", exit_code=EXIT_USAGE) from None
    return seeds


async def find_seed(settings: Settings, addresses: list[str], context: ssl.SSLContext | None) -> Seed:
    """Ask all seeds at once, and return the first answer. Raises UserError if all refuse, or none answers in time."""
    found: list[Seed] = []
    reasons = dict.fromkeys(addresses, "timed out")
    log_throttle = LogThrottle(time.monotonic_ns)

    async def keep_asking(address: str) -> None:
        while True:
            try:
                found.append(await _ask_seed(settings, address, context))
            except (OSError, trio.TooSlowError) as error:
                reasons[address] = reason_of(error) or "timed out"
            except HandshakeError as error:
                reasons[address] = _explain(error, has_tls=context is not None)
                if not (is_retryable(error) or any(each in str(error) for each in _TEMPORARY)):
                    log.warning("cannot use the seed %s: %s", address, reasons[address])
                    return
            else:
                nursery.cancel_scope.cancel()
                return
            await trio.sleep(PAUSE_SECONDS)
            log_throttle.warning(log, address, "cannot use the seed %s yet: %s", address, reasons[address])

    with trio.move_on_after(TIMEOUT_SECONDS):
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(keep_asking, address)
    if not found:
        raise UserError("cannot connect to the cluster: " + "; ".join(map(": ".join, reasons.items())))
    return found[0]


async def _ask_seed(settings: Settings, address: str, context: ssl.SSLContext | None) -> Seed:
    nonce, keys = os.urandom(NONCE_BYTES), (settings.cluster_secret, settings.requirepass)
    with trio.fail_after(HANDSHAKE_TIMEOUT_SECONDS):
        async with await connect(address, context) as stream:
            await log_in(stream, *keys)
            reply = await ask(stream, b"REDRAFT", b"GATEWAY", nonce, b"%d" % NEWEST)
    return Seed(address, stream.is_local, read_description(reply, nonce, *keys, settings.cluster_secret_accepted))


def _explain(error: HandshakeError, *, has_tls: bool) -> str:
    text = str(error)
    if any(each in text for each in ("NOAUTH", "NOPERM", "WRONGPASS", "without any password")):
        return WRONG_KEY
    if "unknown subcommand" in text.lower():
        return f"its version does not support gateways, which need feature level {GATEWAYS}; upgrade the cluster"
    if "unknown command" in text:
        return "it is not a redraft node, or REDRAFT is renamed there"
    if isinstance(error, PeerClosedError) and not has_tls:
        return f"{text}; if that is a tls-port, the gateway needs tls-cluster, too"
    return text
