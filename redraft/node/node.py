"""A node above its sockets: what a tick does, in order.

Theory. The server calls, at each wake-up: `begin_tick`; `Input.receive` for all bytes that came
in; then, as long as `drive_raft` returns something to persist, persists it and calls `on_persisted`; then `end_tick`;
and sends what the desk has ready. A simulator does the same with time and disk of its own making. While a persist is
under way in another thread the server skips `drive_raft`, so writes gather into the next entry: group commit comes from
nothing else.

Nothing here waits, reads a clock that was not handed in, or touches a file. What takes a disk's time is a *job*: the
server runs it in a thread and calls its end back on the node's own thread.

A tick visits the sides that have work, not all: those that a command, another node's message or a timer has *stirred*,
as long as anything is left to be done there. A read that is answered at once stirs nobody. What else stirs nobody (a
client that goes) is seen to with the side's turn in a Raft tick; at the first side, with the next millisecond.

Invariants (`check`): every session with ready replies is in `Desk.outgoing`; `plain` is true exactly while the node
does not load, is not paused, and has no monitors.
"""

from __future__ import annotations

from random import Random

from redraft.commands.table import CommandTable
from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import FIRST_SHARD_GROUP, NodeId
from redraft.node.clients.session import Session
from redraft.node.shards.context import Side
from redraft.node.shards.ready_loop import Persist


class Node(Side):
    """One node, as `composition.new_node` makes it. All methods are called from one thread."""

    def __init__(self, settings: Settings, clock: Clock, random: Random, table: CommandTable) -> None:
        super().__init__(settings, clock, random, table)
        self.whole = self
        self.switch = None
        self.sides = [self]
        self.visited = [self]
        self.awake = self.in_turn = [self]
        self._persists_since_ns = 0

    def open_session(self, address: str, local_address: str, *, unix: bool = False) -> Session:
        """A client has connected."""
        self.statistics.connections_received += 1
        return self.desk.open(address, local_address, unix=unix)

    def begin_tick(self) -> None:
        """Look at the clock, and do what has come due."""
        self.limits.replies.reset()
        self.raft_clock.wake()
        self.now_ms = self.clock.now_ms()
        now_ns = self.clock.monotonic_ns()
        before_ms, self.steady_ms = (self.steady_ms, self.state_ms), now_ns // 1_000_000
        if not self.loading:
            self.state_ms = self.clocks.now_ns(now_ns) // 1_000_000
            if before_ms != (self.steady_ms, self.state_ms) or self.shard.raft.has_ready():
                self.visit()
            self.drop_idle_sides()
            for side in self.visited:
                if side is not self:
                    self.tell_time(side)
        if (due_ns := self.desk.timers.next_ns()) is not None and due_ns <= now_ns:
            for side in self.awake:
                side.visit()
            self.desk.timers.fire(now_ns)
        if not self.loading:
            for side in self.visited:
                side.replica.begin_tick()
        self.turns.go_on()

    def drive_raft(self, *, entries_first: bool = False) -> list[Persist]:
        """Propose what was gathered, apply what is committed; returns what must be persisted next, if anything.

        To be called again after `on_persisted`, until it returns nothing. `entries_first`: where another node leads,
        what must be persisted comes before what is to be applied.
        """
        if self.desk.woken:
            self.desk.wake()
        if self.loading and not hasattr(self, "shard"):
            return []
        self._hand_on()
        if self.log_repair.is_under_way:
            if not self.log_repair.may_end():
                self.speak()
                return []
            self.on_persisted(self.log_repair.end())
        persists = []
        if self.config.raft.has_ready() and (ready := self.changes.drive_raft()) is not None:
            persists.append(Persist(self.config.group, self.config.raft, ready))
        for side in self.visited:
            if (ready := side.replica.drive_raft(entries_first=entries_first)) is not None:
                persists.append(Persist(side.shard.group, side.shard.raft, ready))
        if persists:
            self._persists_since_ns = self.clock.monotonic_ns()
        return persists

    def _hand_on(self) -> None:
        """Divide the pools, execute the gathered reads, and forward the gathered writes and the held requests."""
        if self.pools.gathered:
            self.pools.begin()
        for side in self.visited:
            if side.crowd.gathered:
                side.crowd.execute()
            if side.bundles.gathered:
                side.bundles.send()
            if side.forwarding.held:
                side.forwarding.step()

    def on_persisted(self, persists: list[Persist]) -> None:
        """What `drive_raft` returned is durable; while the log is being repaired, only when that has ended."""
        if self.log_repair.is_under_way:
            self.log_repair.hold(persists)
            return
        for group, raft, ready in persists:
            self.peers.send_raft(group, ready.messages)
            raft.advance(ready)
            if group != self.config.group:
                side = self.sides[group - FIRST_SHARD_GROUP]
                side.visit()
                side.replica.has_moved = True

    def speak(self) -> None:
        """Send the Raft messages that need not wait for the persist under way. A node whose disk hangs stops sending
        them, so that the others take it for dead."""
        since_ns = max(self._persists_since_ns, self.log_repair.began_ns)
        if self.clock.monotonic_ns() - since_ns >= self.settings.node_stall_timeout * 1_000_000:
            return
        self.peers.send_raft(self.config.group, self.config.raft.take_urgent())
        for side in self.awake:
            self.peers.send_raft(side.shard.group, side.shard.raft.take_urgent())

    def end_tick(self, *, idle: bool = False) -> None:
        """Do the tick's share of background work. `idle`: there was no input."""
        self._end_shares()
        if self.desk.soon:
            self.desk.hand_out()
        self.slices.step()
        if self.loading:
            return
        for side in self.visited:
            side.replica.end_tick(idle=idle)

    def _end_shares(self) -> None:
        """Continue the work that waits for the node's internal sessions: divided commands, and moves."""
        if self.spreads.under_way:
            self.spreads.answer_finished()
        if self.switch is not None:
            self.pools.answer_finished()
            self.moving.step()

    def has_rest(self) -> bool:
        """Whether work is left for the next tick: unfinished commands, published messages, or keys to move."""
        left = self.desk.woken or self.desk.soon or self.turns.resting or self.slices.unfinished or self.pools.gathered
        return bool(left) or self.moving.is_held_up

    def has_writes(self) -> bool:
        """Whether something waits to be proposed, and may be."""
        if self.loading or self.log_repair.is_under_way:
            return False
        return self.pools.has_writes or True in [side.shard.may_propose() for side in self.visited]

    def wants_tick(self) -> bool:
        """Whether another tick should follow at once."""
        if self.log_repair.is_under_way and not self.log_repair.may_end():
            return self.has_rest() or True in [side.flusher.active() for side in self.visited]
        return self.has_rest() or (not self.loading and True in [side.replica.wants_tick() for side in self.visited])

    def raft_tick(self) -> None:
        """A Raft clock interval has passed."""
        if not self.loading:
            now_ms = self.monotonic_ms()
            if self.resting.tick():
                self.awake = [side for side in self.awake if side is self or not side.rests]
            self.resting.wake_needed()
            self.wall_clocks.tick()
            self.in_turn = self.resting.whose_turn(self.awake)
            for side in self.in_turn:
                side.visit()
                side.clocks.tick()
            if not self.founding.under_way:
                self.config.raft.tick(now_ms)
                for side in self.awake:
                    side.tick_group(now_ms)
            self.grow()
            for part in (self.changes, self.membership, self.balance, self.settling, self.splitting):
                part.tick()
            if self.switch is not None:
                self.switch.tick()
                self.moving.tick()
            for follower in (self.door, self.memory, self.disk_watch, self.liveness, self.pace):
                follower.tick()
            for side in self.in_turn:
                side.on_raft_tick()

    def skip_raft_ticks(self, ticks: int) -> None:
        """Count Raft ticks that were skipped because nothing was due (`raft_clock`)."""
        self.resting.skip_ticks(ticks)
        self.door.skip_ticks(ticks)
        for raft in (self.config.raft, *(side.shard.raft for side in self.awake)):
            raft.skip_ticks(ticks)

    def take_frames(self) -> list[tuple[NodeId, bytes]]:
        """What this tick has to say to other nodes: a frame each."""
        if not self.loading:
            if self.desk.woken:
                self.desk.wake()
            self._hand_on()
            for side in self.visited:
                if side.reads.gathered:
                    side.reads.ask()
            self._end_shares()
            if self.desk.guests:  # also where no link is left: what leaves next is for clients only
                self.desk.answer_guests()
        return self.peers.take_frames(self.clock_word) if self.peers.has_links() else []

    def on_link_opened(self, peer: NodeId) -> None:
        """The link to a node is open, so messages can be sent to it."""
        self.peers.open(peer, self.clock.now_ms())
        self.resting.on_link_opened(peer)
        self.placing.on_link_opened(peer)
        self.memory.on_link_opened(peer)
        self.observer.elsewhere.tell([peer])
        if not self.loading:
            for side in self.sides:
                side.guests.on_link_opened(peer)
                side.forwarding.step()

    def on_link_lost(self, peer: NodeId) -> None:
        """The link to a node is gone, and with it what was under way."""
        self.peers.close(peer)
        self.resting.on_link_lost(peer)
        if not self.loading:
            self.config.raft.on_lost(peer)
            for side in self.sides:
                side.lose_link(peer)

    def check(self) -> None:
        """Assert the invariants."""
        self.desk.check()
        self.channels.check()
        self.slices.check()
        assert all(side.plain == self.is_plain() for side in self.sides)
        if not self.loading:
            for part in (self.config, self.turns, self.memory, self.slot_map, self.spreads, self.pools, self.resting):
                part.check()
            for side in self.sides:
                side.check_parts()
