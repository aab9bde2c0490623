"""Admission and fencing of peers that have authenticated (see `handshake`).

A peer that was removed or has lost its data is told to stop, and an unknown peer is rejected. A peer may also be a
duplicate: two processes on copies of one directory would vote and acknowledge twice. Each process picks a random *run
id* at startup. The connected process keeps its link while it is alive, and the other is told to stop.

Neither an open connection nor incoming data proves liveness: the first can outlive its machine, and the second may be
delayed. So nodes ping each other twice a second; a pong proves that its sender was alive after the ping was sent. A
process that connects while another holds the node's link waits for one of two outcomes:

* The existing process answers a ping sent long enough after the newcomer arrived. Both are running, so the newcomer is
  rejected.
* No new pong arrives in time, so the newcomer is accepted. The timeout counts local ticks, because after a local pause
  the pongs have not been read yet.

A node that simply restarted has closed its old connections, and does not wait.

Nodes also exchange the run ids of their live peers. This detects copies on different sides of a partition as soon as
their peers can communicate. The process that more nodes see wins, and the run id breaks ties deterministically.

A gateway has a new id in each process and no state to lose, so it is admitted at once and is never reported.

Limitation: a copy that cannot reach any peer of the original looks like a restarted node. A single-node cluster cannot
detect copies at all.

Invariant: a waiting session is blocked and has no link yet.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from redraft.error_codes import FENCED
from redraft.errors import CommandError
from redraft.ids import NodeId, is_gateway
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.peers.bootstrap import Bootstrap
from redraft.node.peers.inbound import FRESH_NS, InboundLinks, IncomingLink, KeepaliveLink
from redraft.node.peers.members import Members
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.transport.handshake import REFUSED, RELAY, Introduction, decode_introduction
from redraft.node.transport.link_state import Hello, Link
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Frame, Outbox
from redraft.resp.reply import OK

log = logging.getLogger("redraft.peers")

OVERLAP_MS = 1000
"""A process still alive this long after its duplicate arrived is not shutting down: one that another peer told to stop
would have exited."""
SILENCE_MS = 2000
"""A peer that sends no pong for this long is considered down."""
REMOTE_OVERLAP_MS = FRESH_NS // 1_000_000 + OVERLAP_MS
"""Peer reports about a process count only if made at least this long after its duplicate arrived."""
PING_INTERVAL_MS = 450
"""The ping interval."""
PING_ALIGN_TICKS = 1
"""A node pings when it is pinged by a lower id, unless it has done so within this many ticks. This aligns the pings, so
that an idle node wakes once for all of them."""
MAX_TRACKED_PINGS = 32


class _Contender(NamedTuple):
    """A connecting process, which must wait if another process holds the link of the same node."""

    session: Session
    link: IncomingLink
    address: str


class _Report(NamedTuple):
    """A peer's report of the run ids that it sees."""

    run_ids: dict[NodeId, str]
    at: int
    """A tick of this node that is known to precede the report."""


class Fencing:
    """Admits peer connections and fences duplicate processes."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        bootstrap: Bootstrap,
        inbound: InboundLinks,
        liveness: Liveness,
        members: Members,
        peers: Outbox,
    ) -> None:
        self._node = node
        self._registry = registry
        self._bootstrap = bootstrap
        self._inbound = inbound
        self._liveness = liveness
        self._members = members
        self._peers = peers
        self.introduction = Introduction(node.run_id, node.config.supported_level)
        """The introduction that this node sends in handshakes."""
        self.now = 0
        """The current Raft tick number."""
        self._contenders: dict[_Contender, None] = {}
        self._reports: dict[NodeId, _Report] = {}
        """The latest report from each peer with an inbound link."""
        self._first_ping = int(node.run_id[:10], 16) + 1
        """The ping value of tick 0. It is random, so that pongs meant for an earlier process are ignored."""
        self._pings_ns: dict[int, int] = {}
        """The send times of recent pings, by tick."""
        self.pinged_at = 0
        self.pinged: Event[[]] = Event()
        """Pings to all peers are queued."""
        """The tick of the last ping."""
        self._ping_due = 0
        self._warned_of_foreign = False
        self.gateway_proven: Event[[Session, NodeId, str]] = Event()
        """A gateway has completed the handshake for a link: its session, id and run id."""
        self.pong_received: Event[[IncomingLink]] = Event()
        """A link's peer has answered a newer ping than before."""
        self.receive_snapshot: Callable[[Session, NodeId], Link] | None = None
        """Creates the receiver of an incoming snapshot; set by the server."""
        self.open_relay: Callable[[Session, NodeId, bytes], None] | None = None
        """Relays a peer's connection to a member (see `routes`), and replies later; set by the server."""

    def on_foreign_node(self, session: Session, cluster_id: bytes) -> None:
        """Warn once that a node of another cluster considers this node a member."""
        if not self._warned_of_foreign:
            self._warned_of_foreign = True
            log.warning(
                "the node at %s of cluster %s considers this node a member, but this node belongs to cluster %s; if "
                "its data directory was wiped, rejoin with --join",
                session.address, ascii(cluster_id[:64].decode("latin-1")), self._node.cluster.id,
            )  # fmt: skip

    def on_proof(self, session: Session, hello: Hello, incarnation: str, purpose: bytes, address: str) -> Any:
        """Admit or refuse a node that has proved its identity. Returns the reply. Raises CommandError, OldCopyError."""
        peer = hello.sender
        self._members.check_not_outdated(peer)
        if self._members.is_unknown_peer(peer):
            if is_gateway(peer):
                raise CommandError(f"{REFUSED}this node accepts gateways once it has joined and caught up")
            raise CommandError(f"{REFUSED}node {peer} is not a known member")
        refusal = self._members.rejection_reason(peer, incarnation)
        if refusal:
            raise self._fence(session, refusal)
        if self._node.disk.stalled_ms and purpose != b"PULSE":
            raise CommandError(f"{REFUSED}the disk of node {self._node.id} does not respond")
        introduction = decode_introduction(hello.introduction)
        run_id = introduction.run_id
        if is_gateway(peer) and purpose == b"FRAMES":
            self.gateway_proven.emit(session, peer, run_id)
            return OK
        if is_gateway(peer) and purpose in (b"SNAPSHOT", b"PULSE"):
            raise CommandError(f"{REFUSED}a gateway sends neither snapshots nor keepalives")
        if purpose != b"FRAMES" and (here := self.duplicate_reason(peer, run_id)):
            raise CommandError(f"{REFUSED}{here}")
        if purpose.startswith(RELAY) and self.open_relay is not None:
            self.open_relay(session, peer, purpose.removeprefix(RELAY))
            return NO_REPLY
        if purpose == b"SNAPSHOT" and self.receive_snapshot is not None:
            session.link = self.receive_snapshot(session, peer)
            return OK
        if purpose == b"PULSE":
            self._inbound.accept_keepalive(session, KeepaliveLink(self._inbound, self._liveness, peer))
            return OK
        if purpose != b"FRAMES":
            raise CommandError(f"{REFUSED}unknown connection type")
        self._members.supported_levels[peer] = introduction.level
        contender = _Contender(
            session, IncomingLink(self._inbound, self._liveness, self.now, peer, run_id, hello.at, hello.at_ns), address
        )
        if self._duplicate_link(peer, run_id) is not None or self._duplicate_reports(peer, run_id):
            self._contenders[contender] = None
            self._registry.block(session, Blocked(WaitKind.PEER, on_cancel=lambda: self._forget(contender)))
            return NO_REPLY
        self._admit(contender)
        return OK

    def reporters(self, peer: NodeId) -> list[NodeId]:
        """The nodes whose latest ping reported that a peer is alive."""
        return sorted(reporter for reporter, report in self._reports.items() if peer in report.run_ids)

    def duplicate_reason(self, peer: NodeId, run_id: str) -> str:
        """The rejection reason if another process is connected as the same node; otherwise empty."""
        if self._duplicate_link(peer, run_id) is not None:
            return f"duplicate node {peer}: another process with id {peer} is connected to this node"
        if others := self._duplicate_reports(peer, run_id):
            return f"duplicate node {peer}: another process with id {peer} is connected to node {min(others)}"
        return ""

    def _duplicate_link(self, peer: NodeId, run_id: str) -> IncomingLink | None:
        """The link of another live process with the same node id, if any."""
        link = self._inbound.link_of(peer)
        if link is None or not link.run_id or not run_id or link.run_id == run_id:
            return None
        return link if self._may_be_alive(link) else None

    def _may_be_alive(self, link: IncomingLink) -> bool:
        """Whether a link's peer may be alive: it responded recently, or has not had time to."""
        return self.now - link.silent_from < self._ticks(SILENCE_MS)

    def _duplicate_reports(self, peer: NodeId, run_id: str) -> dict[NodeId, _Report]:
        """The reports of live peers that see a different process for this node id."""
        found: dict[NodeId, _Report] = {}
        for reporter, report in self._reports.items():
            link = self._inbound.link_of(reporter)
            if run_id and report.run_ids.get(peer, run_id) != run_id and link is not None and self._may_be_alive(link):
                found[reporter] = report
        return found

    def _rank(self, peer: NodeId, run_id: str) -> tuple[int, list[int]]:
        """Rank a process among its duplicates: by the number of nodes that see it, then by run id."""
        link = self._inbound.link_of(peer)
        here = link is not None and link.run_id == run_id
        count = here + sum(report.run_ids.get(peer) == run_id for report in self._reports.values())
        return count, [-code for code in run_id.encode()]

    def _is_outranked(self, peer: NodeId, run_id: str, others: Iterable[str]) -> bool:
        """Whether a duplicate ranks higher than this process."""
        return any(self._rank(peer, other) > self._rank(peer, run_id) for other in others)

    def _admit(self, contender: _Contender) -> None:
        self._members.announced_addresses[contender.link.peer] = contender.address
        self._bootstrap.on_accepted(contender.link.peer)
        contender.link.silent_from = self.now
        self._inbound.accept(contender.session, contender.link)
        self._ping()

    def _forget(self, contender: _Contender) -> None:
        self._contenders.pop(contender, None)

    def _fence(self, session: Session, reason: str) -> CommandError:
        self._node.log_throttle.warning(log, session.host, "rejected the node at %s: %s", session.address, reason)
        return CommandError(FENCED + reason)

    def _ticks(self, milliseconds: int) -> int:
        """Convert milliseconds to Raft ticks, rounding up. The minimum is two, because a message received in one tick
        may have been sent before it."""
        return max(2, -(-milliseconds // self._node.settings.heartbeat_interval))

    def ping_soon(self) -> None:
        """Ping all peers in the next Raft tick."""
        self._ping_due = self.now

    def _ping(self) -> None:
        """Ping all peers, and report the run ids of the live ones."""
        now_ns = self._node.clock.monotonic_ns()
        run_ids: dict[NodeId, str] = {}
        for peer in self._inbound.linked_from():
            link = self._inbound.link_of(peer)
            if link is None:
                continue
            if link.run_id and link.is_fresh(now_ns) and not is_gateway(peer):
                run_ids[peer] = link.run_id
            if link.ping:
                self._peers.pong(peer, link.ping)
        self._pings_ns.setdefault(self.now, now_ns)
        if len(self._pings_ns) > MAX_TRACKED_PINGS:
            del self._pings_ns[min(self._pings_ns)]
        self.pinged_at = self.now
        self._ping_due = self.now + max(1, PING_INTERVAL_MS // self._node.settings.heartbeat_interval)
        self._peers.send_pings(run_ids, self._first_ping + self.now)
        self.pinged.emit()

    # Event handlers.

    def skip_ticks(self, ticks: int) -> None:
        """Count Raft ticks that were skipped because nothing was due (`ticks_to_deadline`)."""
        self.now += ticks

    def ticks_to_deadline(self) -> int:
        """Raft ticks until `tick` must run: 1 while a process is waiting, otherwise one tick after the next ping is
        due, because pings usually go out earlier with other messages."""
        return 1 if self._contenders else max(1, self._ping_due + 1 - self.now)

    def tick(self, *, is_minor: bool = False) -> None:
        """Count a Raft tick and send due pings. Unless it is minor, detect silent peers and fence duplicates."""
        self.now += 1
        if self.now >= self._ping_due:
            self._ping()
        if is_minor and not self._contenders:
            return
        inbound = self._inbound
        disputed = self._disputed()
        for peer in inbound.linked_from():
            link = inbound.link_of(peer)
            if link is None or is_gateway(peer):
                continue
            self._update_silence(peer, link)
            if self._liveness.is_in_grace(peer):
                link.silent_from = self.now
            if peer not in disputed:
                continue
            run_ids = [report.run_ids[peer] for report in self._proven(peer, link.run_id, link.since)]
            if self._is_outranked(peer, link.run_id, run_ids):
                self._node.log_throttle.warning(
                    log, peer, "duplicate node %d: disconnecting one of its processes", peer
                )
                inbound.cut([peer])
        self.step()

    def _disputed(self) -> set[NodeId]:
        """The connected peers for which some node reports a different process."""
        reported = set[tuple[NodeId, str]]().union(*[report.run_ids.items() for report in self._reports.values()])
        link_of = self._inbound.link_of
        return {peer for peer, run_id in reported if (link := link_of(peer)) is not None and link.run_id != run_id}

    def _update_silence(self, peer: NodeId, link: IncomingLink) -> None:
        """Update whether a peer is silent. Operators see this status, so keepalives do not mask it. Older versions send
        no pongs and are exempt."""
        silent = bool(link.run_id) and self.now - max(link.alive_at, link.since) >= self._ticks(SILENCE_MS)
        if silent == (peer in self._inbound.silent):
            return
        address = self._members.address(peer)
        if silent:
            self._inbound.silent.add(peer)
            stalled = "; its process is alive, but stalled"
            detail = stalled if self._liveness.is_in_grace(peer) else ""
            log.warning("node %d at %s has been silent for %d s%s", peer, address, SILENCE_MS // 1000, detail)
        else:
            self._inbound.silent.discard(peer)
            log.warning("node %d at %s is responding again", peer, address)

    def on_frame(self, sender: NodeId, frame: Frame) -> None:
        """Process the ping, pong and run ids in a frame."""
        link = self._inbound.link_of(sender)
        if link is None:
            return
        if frame.ping:
            link.ping = frame.ping
            self._peers.pong(sender, frame.ping)
            if sender < self._node.id and self.now - self.pinged_at > PING_ALIGN_TICKS:
                self._ping_due = self.now
        at = frame.pong - self._first_ping
        if link.alive_at < at <= self.now:
            link.alive_at, link.alive_ns = at, self._pings_ns.get(at, link.alive_ns)
            link.silent_from = self.now  # even a late pong counts: newer ones may follow
            self.pong_received.emit(link)
        if frame.run_ids is not None and not is_gateway(sender):
            # A node's report about itself proves nothing.
            run_ids = {peer: run_id for peer, run_id in frame.run_ids.items() if peer != sender}
            self._reports[sender] = _Report(run_ids, link.alive_at)
        if self._contenders:
            self.step()

    def on_lost(self, peer: NodeId) -> None:
        """Discard the state of a peer whose link has closed, and notify the other peers."""
        if is_gateway(peer):
            return
        self._reports.pop(peer, None)
        self._inbound.silent.discard(peer)
        self._ping()
        self.step()

    def _proven(self, peer: NodeId, run_id: str, since: int) -> list[_Report]:
        """The reports proving that a duplicate was alive after tick `since`, when this process was also running."""
        return [
            report
            for report in self._duplicate_reports(peer, run_id).values()
            if report.at - since >= self._ticks(REMOTE_OVERLAP_MS)
        ]

    def step(self) -> None:
        """Accept or reject the waiting processes whose outcome is now decided."""
        for contender in list(self._contenders):
            if contender not in self._contenders:
                continue  # already handled by a nested call
            peer = contender.link.peer
            link = contender.link
            duplicate = self._duplicate_link(peer, link.run_id)
            if duplicate is None and not self._duplicate_reports(peer, link.run_id):
                self._open(contender)
                continue
            run_ids = [report.run_ids[peer] for report in self._proven(peer, link.run_id, link.since)]
            if duplicate is not None and duplicate.alive_at - link.since >= self._ticks(OVERLAP_MS):
                run_ids.append(duplicate.run_id)
            if self._is_outranked(peer, link.run_id, run_ids):
                self._forget(contender)
                self._registry.unblock(contender.session, self._reject_duplicate(contender.session, peer))
            elif run_ids:
                self._open(contender)

    def _open(self, contender: _Contender) -> None:
        self._forget(contender)
        self._admit(contender)
        self._registry.unblock(contender.session, OK)

    def _reject_duplicate(self, session: Session, peer: NodeId) -> CommandError:
        return self._fence(
            session,
            f"node {peer} is already running at {self._members.address(peer)}; only one copy of a data "
            "directory may run. Delete the copy that was started later, and join as a new node",
        )
