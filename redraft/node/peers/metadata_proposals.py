"""Changes of the config table that this node has proposed, until its own copy of the table shows their outcome.

Any node may ask. It sends the proposal to the config group's leader, again and again until the entry is applied here: a
leader logs each proposal once only, so asking twice does no harm, and no answer needs to find its way back. Where
it does not reach that leader it asks all nodes that it reaches, and they pass the proposal on: when two nodes came back
under other addresses, each may know only where the third is, which knows both.

Invariant: the outcome of a change is reported once.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import NamedTuple

from redraft.cluster.changes import Change
from redraft.cluster.metadata_group import ConfigGroup, Decided, Proposal
from redraft.common.clock import Clock
from redraft.errors import CommandError
from redraft.ids import NO_NODE, NodeId
from redraft.node.base.events import Event
from redraft.node.transport.outbox import Peers
from redraft.raft.ready import Ready

PATIENCE_MS = 5000
"""How long the node goes on asking for a change."""
AGAIN_TICKS = 10
"""How many Raft ticks lie between two such requests."""

Done = Callable[[CommandError | None], None]


class _Undecided(NamedTuple):
    proposal: Proposal
    deadline_ns: int
    done: Done


class ConfigChanges:
    """The changes under way of one node."""

    def __init__(self, config: ConfigGroup, peers: Peers, clock: Clock, random: Random) -> None:
        """`on_change` is called when the table may have changed."""
        self._config = config
        self._peers = peers
        self._clock = clock
        self._random = random
        peers.table_version = config.table.version
        self._undecided: dict[int, _Undecided] = {}
        self._ticks = 0
        self._leader = NO_NODE
        self.applied: Event[[]] = Event()
        """A proposal was applied, so the cluster metadata may have changed."""

    def ask(self, change: Change, done: Done) -> None:
        """Have a change made; `done` is called with None once it is made, or with the error."""
        proposal = Proposal(self._config.raft.id, self._random.getrandbits(63), change)
        deadline_ns = self._clock.monotonic_ns() + PATIENCE_MS * 1_000_000
        self._undecided[proposal.number] = _Undecided(proposal, deadline_ns, done)
        self._send(proposal)

    def pending(self) -> bool:
        """Whether a change is under way."""
        return bool(self._undecided)

    def on_proposal(self, sender: NodeId, proposal: Proposal) -> None:
        """Another node proposes a change. A follower forwards it to the leader once; the proposer retries."""
        leader = self._config.raft.leader_id
        if leader == self._config.raft.id:
            self._config.propose(proposal)
        elif leader not in (NO_NODE, sender) and sender == proposal.origin:
            self._peers.send_proposal(leader, proposal)

    def drive_raft(self) -> Ready | None:
        """Drive the config group until something must be persisted. Returns that Ready, or None."""
        config, raft = self._config, self._config.raft
        while raft.has_ready():
            ready = raft.ready()
            self._peers.send_raft(config.group, ready.urgent)
            for decided in config.apply_committed(ready):
                self._peers.table_version = config.table.version
                self._on_decided(decided)
                self.applied.emit()
            if ready.must_sync:
                return ready
            self._peers.send_raft(config.group, ready.messages)
            raft.advance(ready)
        return None

    def _on_decided(self, decided: Decided) -> None:
        """A proposal was applied here."""
        undecided = self._undecided.pop(decided.proposal.number, None)
        if undecided is not None:
            undecided.done(CommandError(f"ERR {decided.refusal}") if decided.refusal else None)

    def tick(self) -> None:
        """A Raft tick: ask again, and give up what took too long."""
        self._ticks += 1
        leader = self._config.raft.leader_id
        if not self._undecided or (self._ticks % AGAIN_TICKS and leader == self._leader):
            return
        self._leader = leader
        now_ns = self._clock.monotonic_ns()
        for number, undecided in list(self._undecided.items()):
            if now_ns >= undecided.deadline_ns:
                del self._undecided[number]
                undecided.done(
                    CommandError("UNKNOWN the config group did not answer in time: the change may or may not be made")
                )
            else:
                self._send(undecided.proposal)

    def _send(self, proposal: Proposal) -> None:
        leader: NodeId = self._config.raft.leader_id
        if leader == self._config.raft.id:
            self._config.propose(proposal)
        else:
            for peer in [leader] if self._peers.linked(leader) else self._peers.linked_to():
                self._peers.send_proposal(peer, proposal)
