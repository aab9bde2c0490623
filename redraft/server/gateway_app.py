"""The composition root of a gateway (`node.gateway`), which has no data directory and no child processes.

Connections wait in the listen backlog until the gateway has its links, so that no published message is lost at startup.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import trio

from redraft.common.addresses import is_loopback, is_wildcard, split_address
from redraft.common.clock import SystemClock
from redraft.errors import UserError
from redraft.node.gateway.storage import GatewayStorage
from redraft.node.gateway_startup import start_gateway
from redraft.node.node import Node
from redraft.node.shards.ready_loop import Persist
from redraft.node.status.cluster_activity import ClusterActivity
from redraft.node.status.history import History
from redraft.node.status.readiness import node_problem
from redraft.raft.messages import Position
from redraft.server.base_app import COLLECT_EVERY, BaseApp, fit_to_process, open_http
from redraft.server.loop.peer_dialer import maintain_links
from redraft.server.loop.reactor import Reactor
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener
from redraft.server.net.listeners import announce, bind_listeners, guard_bind, own_address
from redraft.server.process_info import GatewayProcess, resident_bytes
from redraft.server.startup.gateway import Seed, find_seed, parse_seeds
from redraft.server.system import gc_control, sd_notify
from redraft.server.system.fd_limits import apply_fd_limits

if TYPE_CHECKING:
    from redraft.server.web.listener import HttpPort

log = logging.getLogger("redraft.server")

LINK_WAIT_SECONDS = 2.0
"""How long clients wait at startup for the gateway to reach all leaders."""
ISOLATION_POLL_SECONDS = 2.0


class MemoryWriter:
    """The reactor's `Persistence` for logs in memory, where every write completes at once."""

    threaded = False

    def __init__(self, storage: GatewayStorage) -> None:
        self._storage = storage

    def write(self, persists: list[Persist], wake: Callable[[], None], *, is_follower: bool = False) -> bool:
        """Store the Readies."""
        self._storage.write(persists)
        return True

    def finished(self) -> bool:
        """No write is ever pending."""
        return True


class GatewayApp(BaseApp):
    """One gateway process."""

    def run(self) -> int:
        """Run until shutdown and return the exit status. Raises UserError or StorageError if startup fails."""
        settings = self._settings
        for name, reason in settings.ignored():
            log.warning("%s has no effect: %s", name, reason)
        apply_fd_limits(settings, self._opened)
        certificates = Certificates(settings)
        listeners = bind_listeners(settings)
        guard_bind(settings)
        http = open_http(settings, certificates)
        seed = trio.run(find_seed, settings, parse_seeds(settings), certificates.peer)
        address = settings.announce_address or self._own_address(listeners)
        node, storage = start_gateway(settings, SystemClock(), self._random, seed.description, address)
        node.process = self._process = GatewayProcess(settings, resident_bytes())
        fit_to_process(node)
        _keep_seed_address(node, seed)
        log.info("gateway %d of cluster %s, found through %s", node.id, node.cluster.id, seed.address)
        reactor = Reactor(node, MemoryWriter(storage), [], certificates)
        gc_control.enable_manual_gc()
        try:
            trio.run(self._serve, node, reactor, listeners, http)
        finally:
            reactor.dispose()
        return self._exit_status()

    def _own_address(self, listeners: list[Listener]) -> str:
        return own_address(listeners, tls=False) or own_address(listeners, tls=True)

    async def _serve(self, node: Node, reactor: Reactor, listeners: list[Listener], http: HttpPort | None) -> None:
        async with trio.open_nursery() as nursery:
            start, _ = self._start_reactor(nursery, node, reactor)
            history = History(node)
            activity = ClusterActivity(node, history)  # also answers for the members' pages
            start(partial(self._housekeep, node, reactor, history))
            start(partial(maintain_links, node, reactor))
            start(partial(self._follow_seeds, node, reactor))
            with trio.move_on_after(LINK_WAIT_SECONDS):
                while node_problem(node) or node.startup_gate.is_closed:
                    await reactor.pause(0)
            if node.shutdown_requested is None and self._failure is None:
                if http is not None:
                    start(partial(http.run, node, reactor, activity), stops_server=False)
                reactor.acceptor.listen(listeners)
                announce(listeners)
                sd_notify.notify("READY=1")

    async def _follow_seeds(self, node: Node, reactor: Reactor) -> None:
        """While no member is connected, ask the seeds again: all members may have new addresses. Raises UserError if
        they belong to another cluster now, or DivergedError."""
        while True:
            await reactor.pause(ISOLATION_POLL_SECONDS)
            if node.peers.links:
                continue
            try:
                seed = await find_seed(self._settings, parse_seeds(self._settings), reactor.peer_context())
            except UserError as error:
                node.log_throttle.warning(log, "", "%s", error)
                continue
            if seed.description.cluster_id == node.cluster.id:
                node.gateways.metadata.learn(seed.description.member, Position(), seed.description.entries)
                _keep_seed_address(node, seed)
                reactor.wake()
            elif not node.peers.links:
                raise UserError(f"{seed.address} belongs to another cluster now; restart the gateway to use it")

    async def _housekeep(self, node: Node, reactor: Reactor, history: History) -> None:
        rounds = 0
        while True:
            rounds += 1
            await self._tend_clients(reactor, history, rounds)
            if rounds % COLLECT_EVERY == 0:
                self._process.sample_usage(node)


def _keep_seed_address(node: Node, seed: Seed) -> None:
    """Dial the only node of a cluster at the seed's address if it announces none that works from here. It has had no
    peers that would need one."""
    members, member = node.network.members, seed.description.member
    address = members.address(member)
    if not address or is_wildcard(address) or (not seed.is_local and is_loopback(split_address(address)[0])):
        members.configured[member] = seed.address
