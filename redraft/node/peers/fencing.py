"""Whether another node is let in, once it has proved that it knows the secret (`peer_greeting`).

That node may have been removed, or have lost its data: it is told so, and stops. It may be one that nobody has
admitted. And it may be there already: a directory that was copied and started beside the first is the same node twice,
with one vote that is given twice and one log that is acknowledged twice. Each process draws a name, its *run id*, when
it starts; of two processes of one node the one that has a link to here keeps it while it is heard, and the other is
told to stop.

Whether a node is alive cannot be told from its connection, which may outlast its machine, nor from what arrives, which
may have been on its way for long. So nodes send each other *beats*, twice a second, and echo them at once: an echo
proves that its sender was there after the beat had left. A process that arrives while another one has a link waits
until that one has echoed a beat sent long enough after the arrival: then both are there at once, and it is refused. Or
it waits until no new echo has come for long enough: then the other one is gone. The latter is counted in this node's
own ticks: after a pause, what was sent meanwhile has not been read yet. A node that was started again has broken its
connections, and does not wait.

Nodes also tell each other which processes they hear, so that two copies which are heard by different nodes (the network
is cut between some, or it was when the second started) are found out as soon as those hear each other. Then the process
that more nodes hear stays; a tie is decided by the run ids, the same way at all nodes.

What is left out: a copy that sees nobody who sees the first one. It cannot be told from a node that was started again,
and a node alone cannot know of its copies at all.

Invariant: a session that waits here is blocked, and has no link yet.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.node.peers.bootstrap import Founding
from redraft.node.peers.inbound import FRESH_NS, InboundLinks, IncomingLink, PulseLink
from redraft.node.peers.members import Members
from redraft.node.transport.handshake import OUTCAST, REFUSED, Introduction, decode_introduction
from redraft.node.transport.link_state import Hello, Link
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Frame, Peers
from redraft.resp.reply import OK

log = logging.getLogger("redraft.peers")

HEARD_MS = 1000
"""A process that is still there so long after another one has come in the name of the same node is there to stay. (One
that another node has told to stop is gone by then.)"""
SILENCE_MS = 2000
"""A node that has echoed nothing for so long is taken to be gone."""
ELSEWHERE_MS = FRESH_NS // 1_000_000 + HEARD_MS
"""What other nodes say about a process counts only if they say it so long after its rival has come."""
BEAT_MS = 450
"""The interval between two beats."""
IN_STEP_TICKS = 1
"""A node that hears the beat of one with a lower id beats too, unless it has within so many ticks. So all beat at about
the same time, and an idle node wakes once for all of them."""
BEATS_KEPT = 32


class _Contender(NamedTuple):
    """A process that has come while another one has the link of the same node."""

    session: Session
    link: IncomingLink
    address: str


class _Report(NamedTuple):
    """What a node has said about which others it hears."""

    run_ids: dict[NodeId, str]
    at: int
    """A tick of this node that is known to precede the report."""


class Door:
    """Lets other nodes in."""

    def __init__(
        self,
        node: NodeState[ShardState],
        desk: Desk,
        founding: Founding,
        inbound: InboundLinks,
        liveness: Liveness,
        members: Members,
        peers: Peers,
    ) -> None:
        self._node = node
        self._desk = desk
        self._founding = founding
        self._inbound = inbound
        self._liveness = liveness
        self._members = members
        self._peers = peers
        self.introduction = Introduction(node.run_id)
        """What this node tells others about itself when they meet."""
        self.now = 0
        """The number of the present Raft tick."""
        self._contenders: dict[_Contender, None] = {}
        self._reports: dict[NodeId, _Report] = {}
        """What each node with a link to here has said, by its id."""
        self._first_beat = int(node.run_id[:10], 16) + 1
        """The beat of tick 0. It is random, so that an echo of an earlier process's beat is recognised."""
        self._beats_ns: dict[int, int] = {}
        """When beats have left, by their ticks."""
        self._beaten_at = self._beat_due = 0
        self._told_of_foreign = False
        self.receive_snapshot: Callable[[Session, NodeId], Link] | None = None
        """Creates the receiver of an incoming snapshot; set by the server."""

    def on_foreign_node(self, session: Session, cluster_id: bytes) -> None:
        """Log, once, that a node of another cluster takes this one for a member."""
        if not self._told_of_foreign:
            self._told_of_foreign = True
            log.warning(
                "the node at %s, of cluster %s, takes this one for one of its own, and this is of cluster %s: if the "
                "directory was emptied, have the node join again (--join)",
                session.address, ascii(cluster_id[:64].decode("latin-1")), self._node.cluster.id,
            )  # fmt: skip

    def on_proof(self, session: Session, hello: Hello, incarnation: str, purpose: bytes, address: str) -> Any:
        """Admit or refuse a node that has proved its identity. Returns the reply. Raises CommandError, OldCopyError."""
        peer = hello.sender
        self._members.check_age(peer)
        if self._members.is_stranger(peer):
            raise CommandError(f"{REFUSED}node {peer} is no member, as far as this node has heard")
        refusal = self._members.refusal(peer, incarnation)
        if refusal:
            raise self._outcast(session, refusal)
        run_id = decode_introduction(hello.introduction).run_id
        if purpose == b"SNAPSHOT" and self.receive_snapshot is not None:
            if here := self.another_is_here(peer, run_id):
                raise CommandError(f"{REFUSED}{here}")
            session.link = self.receive_snapshot(session, peer)
            return OK
        if purpose == b"PULSE":
            if here := self.another_is_here(peer, run_id):
                raise CommandError(f"{REFUSED}{here}")
            self._inbound.accept_pulse(session, PulseLink(self._inbound, self._liveness, peer))
            return OK
        if purpose != b"FRAMES":
            raise CommandError(f"{REFUSED}it wants to send something unknown")
        contender = _Contender(
            session, IncomingLink(self._inbound, self._liveness, self.now, peer, run_id, hello.at, hello.at_ns), address
        )
        if self._rival(peer, run_id) is not None or self._elsewhere(peer, run_id):
            self._contenders[contender] = None
            self._desk.block(session, Blocked("peer", on_cancel=lambda: self._forget(contender)))
            return NO_REPLY
        self._let_in(contender)
        return OK

    def another_is_here(self, peer: NodeId, run_id: str) -> str:
        """The refusal for a process while another one has the link of its node; empty if there is none."""
        if self._rival(peer, run_id) is not None:
            return f"node {peer} runs twice: another process that is node {peer} has a link to here"
        if others := self._elsewhere(peer, run_id):
            return f"node {peer} runs twice: another process that is node {peer} has a link to node {min(others)}"
        return ""

    def _rival(self, peer: NodeId, run_id: str) -> IncomingLink | None:
        """The link of another process that runs as the same node, if that is there."""
        link = self._inbound.link_of(peer)
        if link is None or not link.run_id or not run_id or link.run_id == run_id:
            return None
        return link if self._is_there(link) else None

    def _is_there(self, link: IncomingLink) -> bool:
        """Whether the other end of a link may be there: it has shown it, or has had no time to."""
        return self.now - link.silent_from < self._ticks(SILENCE_MS)

    def _elsewhere(self, peer: NodeId, run_id: str) -> dict[NodeId, _Report]:
        """Which nodes that are heard here say that they hear another process of that node, and what they say."""
        found: dict[NodeId, _Report] = {}
        for each, said in self._reports.items():
            link = self._inbound.link_of(each)
            if run_id and said.run_ids.get(peer, run_id) != run_id and link is not None and self._is_there(link):
                found[each] = said
        return found

    def _rank(self, peer: NodeId, run_id: str) -> tuple[int, list[int]]:
        """The rank of a process among those of one node: how many nodes hear it, and, where that is equal, its name."""
        link = self._inbound.link_of(peer)
        here = link is not None and link.run_id == run_id
        count = here + sum(said.run_ids.get(peer) == run_id for said in self._reports.values())
        return count, [-code for code in run_id.encode()]

    def _is_outranked(self, peer: NodeId, run_id: str, others: Iterable[str]) -> bool:
        """Whether another process of the same node is to stay, and this one is not."""
        return any(self._rank(peer, other) > self._rank(peer, run_id) for other in others)

    def _let_in(self, contender: _Contender) -> None:
        self._members.announced_addresses[contender.link.peer] = contender.address
        self._founding.on_let_in(contender.link.peer)
        contender.link.silent_from = self.now
        self._inbound.accept(contender.session, contender.link)
        self._beat()

    def _forget(self, contender: _Contender) -> None:
        self._contenders.pop(contender, None)

    def _outcast(self, session: Session, reason: str) -> CommandError:
        self._node.often.warning(log, session.host, "the node at %s is refused: %s", session.address, reason)
        return CommandError(OUTCAST + reason)

    def _ticks(self, milliseconds: int) -> int:
        """How many Raft ticks so many milliseconds are, rounded up; at least two, since what comes in one may have been
        sent before it."""
        return max(2, -(-milliseconds // self._node.settings.heartbeat_interval))

    def _beat(self) -> None:
        """Say to all others that this node is there, and whom it hears."""
        now_ns = self._node.clock.monotonic_ns()
        run_ids: dict[NodeId, str] = {}
        for peer in self._inbound.linked_from():
            link = self._inbound.link_of(peer)
            if link is None:
                continue
            if link.run_id and link.is_fresh(now_ns):
                run_ids[peer] = link.run_id
            if link.beat:
                self._peers.echo(peer, link.beat)
        self._beats_ns.setdefault(self.now, now_ns)
        if len(self._beats_ns) > BEATS_KEPT:
            del self._beats_ns[min(self._beats_ns)]
        self._beaten_at, self._beat_due = self.now, self.now + max(1, BEAT_MS // self._node.settings.heartbeat_interval)
        self._peers.keep_alive(run_ids, self._first_beat + self.now)

    # As things happen.

    def skip_ticks(self, ticks: int) -> None:
        """Count Raft ticks that were skipped because nothing was due (`ticks_to_due`)."""
        self.now += ticks

    def ticks_to_due(self) -> int:
        """In how many Raft ticks the door must tick again: 1 while a process waits, else one tick after the next beat
        is due, since the beat mostly leaves earlier with other messages."""
        return 1 if self._contenders else max(1, self._beat_due + 1 - self.now)

    def tick(self) -> None:
        """A Raft tick."""
        self.now += 1
        if self.now >= self._beat_due:
            self._beat()
        inbound = self._inbound
        for peer in inbound.linked_from():
            link = inbound.link_of(peer)
            if link is None:
                continue
            self._listen(peer, link)
            if self._liveness.excuses(peer):
                link.silent_from = self.now
            run_ids = [said.run_ids[peer] for said in self._proven(peer, link.run_id, link.since)]
            if self._is_outranked(peer, link.run_id, run_ids):
                self._node.often.warning(log, peer, "node %d runs twice: the link of one of its processes is cut", peer)
                inbound.cut([peer])
        self.step()

    def _listen(self, peer: NodeId, link: IncomingLink) -> None:
        """Update which nodes are silent. This is shown to operators, so a pulse is no excuse. (Older versions echo
        nothing.)"""
        silent = bool(link.run_id) and self.now - max(link.alive_at, link.since) >= self._ticks(SILENCE_MS)
        if silent == (peer in self._inbound.silent):
            return
        address = self._members.address(peer)
        if silent:
            self._inbound.silent.add(peer)
            held_up = ", though its process is there: it is held up, or was stopped"
            excuse = held_up if self._liveness.excuses(peer) else ""
            log.warning("node %d at %s has been silent for %d s%s", peer, address, SILENCE_MS // 1000, excuse)
        else:
            self._inbound.silent.discard(peer)
            log.warning("node %d at %s is heard again", peer, address)

    def on_frame(self, sender: NodeId, frame: Frame) -> None:
        """A frame has come."""
        link = self._inbound.link_of(sender)
        if link is None:
            return
        if frame.beat:
            link.beat = frame.beat
            self._peers.echo(sender, frame.beat)
            if sender < self._node.id and self.now - self._beaten_at > IN_STEP_TICKS:
                self._beat_due = self.now
        at = frame.echo - self._first_beat
        if link.alive_at < at <= self.now:
            link.alive_at, link.alive_ns = at, self._beats_ns.get(at, link.alive_ns)
            link.silent_from = self.now  # however late it is, later echoes may follow it
        if frame.run_ids is not None:
            # A node's report about itself proves nothing.
            run_ids = {peer: run_id for peer, run_id in frame.run_ids.items() if peer != sender}
            self._reports[sender] = _Report(run_ids, link.alive_at)
        if self._contenders:
            self.step()

    def on_lost(self, peer: NodeId) -> None:
        """The link of a node has ended; what it said of others counts no more, and it is not heard here."""
        self._reports.pop(peer, None)
        self._inbound.silent.discard(peer)
        self._beat()
        self.step()

    def _proven(self, peer: NodeId, run_id: str, since: int) -> list[_Report]:
        """The reports of nodes that heard another process of a node after a tick in which this one was running too."""
        return [said for said in self._elsewhere(peer, run_id).values() if said.at - since >= self._ticks(ELSEWHERE_MS)]

    def step(self) -> None:
        """Let in or refuse those that wait, if what was heard or the time that has passed decides it."""
        for contender in list(self._contenders):
            if contender not in self._contenders:
                continue  # what was done for another has let it in
            peer, link = contender.link.peer, contender.link
            rival = self._rival(peer, link.run_id)
            if rival is None and not self._elsewhere(peer, link.run_id):
                self._open(contender)
                continue
            run_ids = [said.run_ids[peer] for said in self._proven(peer, link.run_id, link.since)]
            if rival is not None and rival.alive_at - link.since >= self._ticks(HEARD_MS):
                run_ids.append(rival.run_id)
            if self._is_outranked(peer, link.run_id, run_ids):
                self._forget(contender)
                self._desk.unblock(contender.session, self._twice(contender.session, peer))
            elif run_ids:
                self._open(contender)

    def _open(self, contender: _Contender) -> None:
        self._forget(contender)
        self._let_in(contender)
        self._desk.unblock(contender.session, OK)

    def _twice(self, session: Session, peer: NodeId) -> CommandError:
        return self._outcast(
            session,
            f"node {peer} runs already, at {self._members.address(peer)}: of two copies of a directory only one "
            "may run. Delete the one that was started later, and have it join as a node of its own",
        )
