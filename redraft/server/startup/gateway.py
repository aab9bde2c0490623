"""Validates a gateway's options, and asks its seeds for the descriptions of their clusters."""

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
from redraft.features.gateway.description import WRONG_KEY, ClusterDescription, read_description
from redraft.features.gateway.seeds import Seeds
from redraft.levels import GATEWAYS, NEWEST
from redraft.node.transport.handshake import NONCE_BYTES, HandshakeError
from redraft.node.transport.key_mismatch import THIS_NODE, missing_secret, wrong_secret
from redraft.server.loop.node_login import explain_failed_login, log_in, prove_key
from redraft.server.loop.peer_dialer import HANDSHAKE_TIMEOUT_SECONDS, PeerClosedError, ask
from redraft.server.net.stream import Stream, connect
from redraft.server.startup.join import PAUSE_SECONDS, TIMEOUT_SECONDS, is_retryable

log = logging.getLogger("redraft.cluster")

MEMBER_OPTIONS = (
    "node-id", "initial-cluster", "initial-shards", "bootstrap", "await-cluster", "join", "rejoin", "processes",
    "shared-port", "archive-log", "redirect", "sentinel-port",
)  # fmt: skip
OTHER_SEEDS_SECONDS = 2.0
"""How long a starting gateway waits for the other seeds after the first answer, since one may have the primary."""
_TEMPORARY = ("BUSY", "max number of clients")


class Seed(NamedTuple):
    """A member that has described its cluster."""

    address: str
    is_local: bool
    description: ClusterDescription
    secret: bytes
    """The one that it has accepted: `cluster-secret` or `gateway-other-secret`."""


class SeedError(Exception):
    """An address has not described a cluster."""

    def __init__(self, reason: str, *, is_lasting: bool) -> None:
        super().__init__(reason)
        self.reason = reason
        self.is_lasting = is_lasting
        """Whether the server has refused in a way that only the operator can change."""


def parse_seeds(settings: Settings) -> list[str]:
    """Validate the options of a gateway and return the addresses in `gateway`. Raises UserError."""
    for name in MEMBER_OPTIONS:
        if settings.value(BY_NAME[name]) != BY_NAME[name].default_value:
            raise UserError(f"{name} applies only to members: remove it, or remove gateway", exit_code=EXIT_USAGE)
    if settings.aclfile or any(settings.user_sources.lines.values()):
        raise UserError("a gateway has the cluster's users: remove aclfile and the user lines", exit_code=EXIT_USAGE)
    if settings.gateway_other_secret and not settings.cluster_secret:
        raise UserError("gateway-other-secret needs cluster-secret, for the first cluster", exit_code=EXIT_USAGE)
    seeds = [*dict.fromkeys(map(str.strip, settings.gateway.split(",")))]
    for address in seeds:
        try:
            split_address(address)
        except ValueError as error:
            raise UserError(f"gateway: {error}", exit_code=EXIT_USAGE) from None
    return seeds


async def find_seed(settings: Settings, seeds: Seeds, context: ssl.SSLContext | None) -> Seed:
    """Ask all seeds at once, and choose among the answers. Raises UserError if all refuse, or none answers in time."""
    found: dict[str, Seed] = {}
    reasons = dict.fromkeys(seeds.addresses, "timed out")
    untried = set(seeds.addresses)
    log_throttle = LogThrottle(time.monotonic_ns)

    async def try_seed(address: str) -> bool:
        """Returns whether another attempt is needed."""
        try:
            seed = await ask_seed(settings, address, context)
        except SeedError as error:
            reasons[address] = error.reason
            if error.is_lasting:
                seeds.note_refusal(address, error.reason)
                log.warning("cannot use the seed %s: %s", address, error.reason)
            return not error.is_lasting
        if not found:
            nursery.cancel_scope.deadline = trio.current_time() + OTHER_SEEDS_SECONDS
        found[address] = seed
        seeds.note_answer(address, seed.description)
        return False

    async def keep_asking(address: str) -> None:
        while True:
            should_retry = await try_seed(address)
            untried.discard(address)
            if found and not untried:
                nursery.cancel_scope.cancel()
            if not should_retry:
                return
            await trio.sleep(PAUSE_SECONDS)
            log_throttle.warning(log, address, "cannot use the seed %s yet: %s", address, reasons[address])

    with trio.move_on_after(TIMEOUT_SECONDS):
        async with trio.open_nursery() as nursery:
            for address in seeds.addresses:
                nursery.start_soon(keep_asking, address)
    if not found:
        raise UserError("cannot connect to the cluster: " + "; ".join(map(": ".join, reasons.items())))
    return found[seeds.choose()]


async def ask_seed(settings: Settings, address: str, context: ssl.SSLContext | None) -> Seed:
    """Get the description of the cluster at an address. Raises SeedError."""
    nonce = os.urandom(NONCE_BYTES)
    try:
        with trio.fail_after(HANDSHAKE_TIMEOUT_SECONDS):
            async with await connect(address, context) as stream:
                secret = await _log_in(stream, settings)
                reply = await ask(stream, b"REDRAFT", b"GATEWAY", nonce, b"%d" % NEWEST)
        description = read_description(reply, nonce, secret, settings.requirepass, settings.cluster_secret_accepted)
    except (OSError, trio.TooSlowError) as error:
        raise SeedError(reason_of(error) or "timed out", is_lasting=False) from None
    except HandshakeError as error:
        is_temporary = is_retryable(error) or any(text in str(error) for text in _TEMPORARY)
        raise SeedError(_explain(error, settings, has_tls=context is not None), is_lasting=not is_temporary) from None
    return Seed(address, stream.is_local, description, secret)


async def _log_in(stream: Stream, settings: Settings) -> bytes:
    """Log in, and return the secret that applies to this cluster. Raises OSError, HandshakeError."""
    own, other = settings.cluster_secret, settings.gateway_other_secret
    if not (own and other):
        await log_in(stream, own, settings.requirepass)
    elif not await prove_key(stream, own) and await prove_key(stream, other):
        return other
    return own


def _explain(error: HandshakeError, settings: Settings, *, has_tls: bool) -> str:
    text = str(error)
    if reason := explain_failed_login(error, settings.cluster_secret, settings.requirepass):
        return reason
    if WRONG_KEY in text and settings.cluster_secret:
        return wrong_secret(THIS_NODE, "the cluster")
    if WRONG_KEY in text:  # the member has let it in as the default user, so its key is not that user's password
        return missing_secret(having="the cluster", lacking=THIS_NODE)
    if "unknown subcommand" in text.lower():
        return f"its version does not support gateways, which need feature level {GATEWAYS}; upgrade the cluster"
    if "unknown command" in text:
        return "it is not a redraft node, or REDRAFT is renamed there"
    if isinstance(error, PeerClosedError) and not has_tls:
        return f"{text}; if that is a tls-port, the gateway needs tls-cluster, too"
    return text
