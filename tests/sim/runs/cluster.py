"""A simulated cluster: machines, network, clients, fault injection and invariants."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from random import Random
from typing import TYPE_CHECKING, Any

import redraft.datatypes.all  # noqa: F401 - declares the commands in order
from redraft.cluster.plan import next_placement
from redraft.commands import slot_moves
from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, SLOT_COUNT, GroupId, NodeId
from redraft.levels import NEWEST, TRANSACTIONS
from redraft.node.replica.flush import flusher
from redraft.node.sessions import time_slices
from redraft.raft.messages import AnyMessage
from redraft.sharding.migration import chunks, task, throttle
from redraft.sharding.transactions.commit.probe_limit import ProbeLimit
from redraft.slots import in_ranges, key_slot
from sim.checkers.cache_invariants import is_within_budget
from sim.checkers.eviction_check import is_eviction_done
from sim.checkers.invariants import InvariantError, Invariants
from sim.checkers.transaction_invariants import is_resolved
from sim.inspection.state import summary
from sim.inspection.trace import Trace
from sim.machines.dials import address_of
from sim.machines.disk import Identity
from sim.machines.events import SECOND, Events
from sim.machines.joining import JoinDial
from sim.machines.machine import Machine
from sim.machines.watched import ClockJump
from sim.machines.wires import Network
from sim.workloads.any_commands import DATABASES

if TYPE_CHECKING:
    from redraft.features.standby.follower.link import Connection
    from redraft.shard.shard import Shard
    from sim.faults.cache_budgets import CacheBudgets
    from sim.workloads.long_scripts import LongScripts

SETTINGS: dict[str, Any] = {
    "heartbeat_interval": 100,
    "election_timeout": 1000,
    "max_clock_drift": 100,
    "flush_dirty_keys": 12,
    "flush_log_bytes": 2000,
    "log_retain_entries": 10,
    "databases": DATABASES,
    "dir": "/redraft-data",
}
"""Small logs and images, so that flushes and snapshots are frequent."""
WHOLE = (time_slices.PIECE_BYTES, time_slices.SLOW_PIECE_BYTES, time_slices.SMALL_CHUNK_BYTES)
PIECES = (200, 50, 100)
FOCUS_TRIES = 200
MOVES_NS = 900 * SECOND
RARE_FLUSHES: dict[str, Any] = {"flush_dirty_keys": 1 << 30, "flush_log_bytes": 1 << 30}


class Cluster:
    """A new cluster of machines 1 to `size`, with matching node IDs."""

    def __init__(
        self,
        size: int = 3,
        seed: int = 0,
        *,
        trace: Trace | None = None,
        settings: dict[str, Any] | None = None,
        raft_options: dict[str, Any] | None = None,
        thorough: bool = False,
        rare_flushes: float = 0.0,
        small_pieces: bool = False,
        shards: int = 1,
        copies: int = 0,
        events: Events | None = None,
    ) -> None:
        """`copies` is the number of replicas per shard; 0 means all nodes. `events` are those of another cluster."""
        # Make a flush span many ticks, interleaved with writes.
        flusher.SLICE_UNITS, flusher.SLICE_NS = 8, 0
        # Do the same for a migration of a few dozen keys.
        chunks.CHUNK_KEYS, chunks.CHUNK_BYTES = 2, 300
        chunks.QUIET_FACTOR, throttle.BUSY_COMMANDS_PER_SECOND, task.THROTTLED_CHANGES = 2, 20, 4
        task.FEW_CHANGES, slot_moves.CLEARED_KEYS = 1, 5
        # Make a few hundred bytes exceed the per-client parsing budget.
        time_slices.PIECE_BYTES, time_slices.SLOW_PIECE_BYTES, time_slices.SMALL_CHUNK_BYTES = (
            PIECES if small_pieces else WHOLE
        )
        self.seed = seed
        self.groups = (METADATA_GROUP, *(GroupId(FIRST_SHARD_GROUP + place) for place in range(shards)))
        self.first_groups = self.groups
        """The initial shards."""
        self.copies = copies
        self.replica_counts: tuple[object, ...] = ()
        """The values to which the run may change `replicas`."""
        self.around_entry: Callable[..., AbstractContextManager[None]] = lambda _shard, _entry: nullcontext()
        """Encloses each application of a shard's entry."""
        self.initial_level = NEWEST
        """The feature level at bootstrap (`sim.faults.rolling_upgrade`)."""
        self.moves_slots = False
        """Whether the run includes slot migrations."""
        self.focus = FIRST_SHARD_GROUP
        """The shard whose leader the next fault targets. It varies if there are several."""
        self.events = events or Events()
        self.trace_offset = 100 if events else 0
        """Added to the machines' numbers in a trace."""
        self.dial: Callable[[Machine, str], Connection] | None = None
        """Connects a machine to another cluster (`sim.standby`)."""
        self.on_applied: Callable[[Machine, Shard], None] | None = None
        """Called after a replica has applied an entry."""
        self.network = Network(self.events, self.random("network"))
        self.settings = {**SETTINGS, **(settings or {})}
        self.rare_flushes = rare_flushes
        """Probability that a machine flushes only on request, and so keeps its whole log."""
        self.raft_options: dict[str, Any] = raft_options or {}
        self.invariants = Invariants(self, thorough=thorough)
        self.trace = trace
        self.long_scripts: LongScripts | None = None
        """Notified of each long script, in runs that have them."""
        self.cache_budgets: CacheBudgets | None = None
        self.pools_eagerly = False
        self.probed_units = ProbeLimit().units
        """Whether coordinators pool operations as soon as two wait, since runs have few clients."""
        """None in runs whose values all fit in memory."""
        self.on_frame: Callable[[NodeId, NodeId, bytes], None] | None = None
        """Called with the sender, receiver and bytes of each outgoing frame."""
        self.on_leader: Callable[[Machine], None] | None = None
        """Called when a node becomes the shard's leader, while its first messages are in flight."""
        self.on_vote: Callable[[Machine, NodeId], None] | None = None
        """Called with the voter and candidate when a vote is sent in the shard's group."""
        self.on_move: list[Callable[[bytes, int, bool], None]] = []
        """Callbacks for migration commands. They receive the command, the migration, and whether it is about to be
        logged or only sent to the shard's leader."""
        self.on_each_move: list[Callable[[bytes, int, bool], None]] = []
        """Permanent callbacks for migration commands."""
        self.on_commit_step: Callable[[str, Machine, Machine | None], None] | None = None
        """Called with the name, sender and receiver of each commit protocol message. An entry has no receiver."""
        self.on_pipeline: Callable[[Machine, Sequence[Sequence[object]]], Callable[[Sequence[Any]], None]] = (
            lambda _machine, _commands: lambda _replies: None
        )
        """Called with the commands that a client sends to a machine. Returns a function to call with the replies."""
        self.lagging: tuple[GroupId, NodeId] | None = None
        """The replica whose incoming entries are currently dropped (`sim.faults.lagging`)."""
        self.is_calm = False
        """Whether no fault may begin, because a sick node is being watched (`sim.faults.sick_nodes`)."""
        self.clock_jumps: list[ClockJump] = []
        self.machines: dict[int, Machine] = {}
        self.gateways: dict[int, Machine] = {}
        """The machines of `sim.faults.gateways`."""
        voters = tuple(NodeId(number) for number in range(1, size + 1))
        addresses = {node: address_of(node) for node in voters}
        for node in voters:
            machine = self._machine()
            machine.disk.identity = Identity(node, "simulated", f"first-{node}", voters, addresses, size > 1, copies)

    def random(self, purpose: str) -> Random:
        """Return an independent random generator for the given purpose."""
        return Random(f"{self.seed}/{purpose}")

    def draw_page_sizes(self) -> dict[str, int]:
        """Return a node's settings for paged values."""
        return {} if self.cache_budgets is None else self.cache_budgets.draw_page_sizes()

    def draw_budget(self) -> int:
        """Return a value cache budget in bytes, or 0 for no limit."""
        return 0 if self.cache_budgets is None else self.cache_budgets.draw()

    def _machine(self) -> Machine:
        number = len(self.machines) + 1
        machine = Machine(self, number, address_of(number), self.random(f"machine {number}"))
        if self.random(f"flushes of {number}").random() < self.rare_flushes:
            machine.settings |= RARE_FLUSHES
        self.machines[number] = machine
        return machine

    def start(self) -> None:
        """Start all machines."""
        for machine in self.machines.values():
            machine.start()

    # Inspection.

    def machine_of(self, node: NodeId) -> Machine | None:
        """Return a node's machine, skipping clones on standby."""
        for machine in self.machines.values():
            if machine.disk.identity is not None and machine.disk.identity.node == node and not machine.stands_by:
                return machine
        return None

    def up(self) -> list[Machine]:
        """Return the machines whose process is up."""
        return [machine for machine in self.machines.values() if machine.up]

    def serving(self) -> list[Machine]:
        """Return the machines that clients can connect to, including gateways."""
        return self.up() + [machine for machine in self.public_gateways() if machine.up]

    def public_gateways(self) -> list[Machine]:
        """Return the gateways that any workload may use."""
        return [machine for machine in self.gateways.values() if machine.is_public]

    def host(self, number: int) -> Machine:
        """Return a member's or a gateway's machine."""
        return self.gateways.get(number) or self.machines[number]

    def members(self) -> list[NodeId]:
        """Return the members according to the newest metadata on any node."""
        tables = [machine.node.config.metadata for machine in self.up()]
        newest = max(tables, key=lambda table: table.version, default=None)
        if newest is None or not newest.version:
            return [machine.disk.identity.node for machine in self.machines.values() if machine.disk.identity]
        return sorted(newest.nodes)

    def has_lost_member(self) -> bool:
        """Whether the metadata or any Raft configuration still lists a permanently lost node."""
        lost = [each.id for each in self.machines.values() if each.destroyed_logs]
        confs = [conf for each in self.up() for _, raft in each.rafts() for conf in (raft.conf, raft.applied_conf)]
        return any(node in self.members() or any(conf.has(node) for conf in confs) for node in lost)

    def leader(self, group: GroupId | None = None) -> Machine | None:
        """Return the highest-term leader of a group, by default the targeted shard."""
        found = self.focus if group is None else group
        leading = self.invariants.groups[found].leading.values()
        return max(leading, key=lambda machine: dict(machine.rafts())[found].term, default=None)

    def add_group(self, group: GroupId) -> None:
        """Register a shard created by a split."""
        if group not in self.groups:
            self.groups = (*self.groups, group)
            self.invariants.add_group(group)

    @property
    def is_single_shard(self) -> bool:
        """Whether the cluster has a single shard for the whole run."""
        return len(self.first_groups) == 2 and not self.moves_slots

    def hides_shards(self) -> bool:
        """Whether every node has always had to accept keys of several shards in one command."""
        return self.initial_level >= TRANSACTIONS and not any(
            each.relaxes_guarantees for each in self.machines.values()
        )

    def clock_jumps_of(self, group: GroupId) -> list[ClockJump]:
        """Return the jumps of a shard's replicated clock, or those of all shards if slots migrate."""
        return [jump for jump in self.clock_jumps if jump.group == group or self.moves_slots]

    def clock_may_have_jumped(self, since_ns: int) -> bool:
        """Whether a replicated clock may have jumped since then, expiring idempotency records. This cannot be ruled
        out if a node runs the version that stamps wall time."""
        stamps = any(machine.stamps_wall_time for machine in self.machines.values())
        return stamps or any(jump.at_ns >= since_ns for jump in self.clock_jumps)

    def group_of(self, key: str) -> GroupId:
        """Return the shard that owns a key."""
        slot = key_slot(key.encode())
        tables = [machine.node.config.metadata for machine in self.up()]
        newest = max(tables, key=lambda table: table.version, default=None)
        for group, shard in () if newest is None else newest.shards.items():
            if slot in in_ranges(shard.slots):
                return group
        return GroupId(FIRST_SHARD_GROUP + slot * (len(self.first_groups) - 1) // SLOT_COUNT)

    def in_focus(self, key: str) -> str:
        """Return a variant of `key` in the targeted shard, or `key` itself if none is found."""
        names = (key, *(f"{key}:{number}" for number in range(1, FOCUS_TRIES)))
        return next((name for name in names if self.group_of(name) == self.focus), key)

    # Callbacks from machines.

    def opened(self, machine: Machine) -> None:
        """Called when a process has loaded its data."""
        self.invariants.opened(machine)
        machine.node.transactions.probe_limit.units = self.probed_units
        if self.pools_eagerly:
            pools = machine.node.transactions.coordinator.pools
            pools.min_operations = pools.min_keys = 2
        if self.cache_budgets is not None:
            self.cache_budgets.draw_read_speed(machine)
            self.cache_budgets.draw_key_limit(machine)

    def closed(self, machine: Machine) -> None:
        """Called when a process has exited."""
        if machine.number in self.gateways:
            return
        self.invariants.closed(machine)
        if self.cache_budgets is not None:
            self.cache_budgets.on_closed(machine)
        self.note_event(machine, machine.why_down)
        self.events.after(0, self._crashed)

    def _crashed(self, _: object) -> None:
        self.invariants.crashed()

    def before(self, machine: Machine) -> None:
        """Called before an event on a node."""
        if self.trace is not None:
            self.trace.before(machine)

    def changed(self, machine: Machine) -> None:
        """Called after an event on a node."""
        if machine.up and machine.number not in self.gateways:
            self.invariants.after(machine)
        if self.trace is not None:
            self.trace.after(machine)

    def watch_message(self, machine: Machine, group: GroupId, message: AnyMessage) -> None:
        """Called for each outgoing Raft message."""
        if machine.number not in self.gateways:
            self.invariants.message(machine, group, message)
        if self.trace is not None:
            self.trace.message(machine, group, message)

    def watch_move(self, word: bytes, number: int, *, is_logged: bool) -> None:
        """Report a slot migration command to the listeners."""
        for on_command in [*self.on_move, *self.on_each_move]:
            on_command(word, number, is_logged)

    def note_event(self, machine: Machine | None, text: str) -> None:
        """Add a note to the trace."""
        self.events.note(text.encode())
        if self.trace is not None:
            self.trace.note_event(machine, text)

    # Time.

    def step(self) -> None:
        """Run one event."""
        self.events.step()

    def run(self, virtual_ns: int) -> None:
        """Advance virtual time by `virtual_ns`."""
        self.events.run(self.events.now_ns + virtual_ns)

    def run_until(self, done: Callable[[], bool], within_ns: int, what: str) -> None:
        """Run until the condition holds. Raises InvariantError on timeout."""
        end_ns = self.events.now_ns + within_ns
        while not done():
            next_ns = self.events.next_ns()
            if next_ns is None or next_ns > end_ns:
                raise InvariantError(f"after {within_ns / SECOND:.1f} s: {what}")
            self.events.step()

    # Faults that involve several machines.

    def cut(self, first: int, second: int, *, one_way: bool = False) -> None:
        """Partition two machines, in one or both directions."""
        self.network.block(first, second)
        if not one_way:
            self.network.block(second, first)

    def heal(self, first: int, second: int, *, one_way: bool = False) -> None:
        """Heal a partition."""
        self.network.open(first, second)
        if not one_way:
            self.network.open(second, first)

    def join(self, done: Callable[[Machine], None] | None = None) -> Machine:
        """Add a machine that retries joining until it is accepted, then starts."""
        machine = self._machine()
        random = self.random(f"join {machine.number}")
        incarnation = f"joined-{machine.number}-{random.getrandbits(32)}"

        def attempt(_: object) -> None:
            up = [each.number for each in self.up()]
            if not up:
                self.events.after(SECOND, attempt)
                return
            # Operators add nodes of the newest version in use.
            machine.level = max(each.level for each in self.machines.values())
            JoinDial(machine, random.choice(up), incarnation, answered)

        def answered(result: Identity | str) -> None:
            if isinstance(result, str):
                self.note_event(machine, f"failed to join: {result}")
                self.events.after(SECOND // 2, attempt)
                return
            machine.disk.identity = result
            self.note_event(machine, f"joined as node {result.node}")
            machine.start()
            if done is not None:
                done(machine)

        self.events.after(0, attempt)
        return machine

    def copy(self, machine: Machine) -> Machine:
        """Return a new, stopped machine with a clone of this machine's disk."""
        clone = self._machine()
        machine.disk.copy()(clone.disk)
        clone.level, clone.settings = machine.level, dict(machine.settings)
        clone.relaxes_guarantees = machine.relaxes_guarantees
        return clone

    # End of a run.

    def clear_faults(self) -> None:
        """Undo all faults and restart the stopped machines."""
        network = self.network
        self.lagging = None
        network.slow.clear()
        network.delays.slow_part = 0.0
        for sender, to in list(network.blocked):
            network.blocked[sender, to] = 1
            network.open(sender, to)
        for machine in self.machines.values():
            machine.disk.fails = False
            machine.clock.stand(still=False)
            machine.resume()
            machine.release_disk()
            if not machine.up and machine.disk.identity is not None and not machine.is_rejected:
                machine.start()

    def _running_members(self) -> list[Machine]:
        """Return the machines of all members, or an empty list if any is not running."""
        members = [self.machine_of(node) for node in self.members()]
        there = [machine for machine in members if machine is not None and machine.running]
        return there if len(there) == len(members) else []

    def _moves_are_over(self) -> bool:
        """Whether all migrations have finished and no replica holds keys outside its slots."""
        there = self._running_members()
        return bool(there) and not any(
            machine.node.config.metadata.moves
            or any(shard_ctx.shard.keyspace.hidden() for shard_ctx in machine.node.shards)
            for machine in there
        )

    def _transactions_are_over(self) -> bool:
        return all(is_resolved(machine.node) for machine in self._running_members())

    def takes_writes(self) -> bool:
        """Whether no member rejects writes for lack of disk space."""
        return not any(
            shard_ctx.memory_quota.lacks_disk
            for machine in self._running_members()
            for shard_ctx in machine.node.shards
        )

    def has_evicted(self) -> bool:
        """Whether every node is within its `maxmemory`, or holds nothing that it can have evicted."""
        return is_eviction_done([machine.node for machine in self._running_members()])

    def fits_budgets(self) -> bool:
        """Whether every member's value cache is within its budget."""
        return all(is_within_budget(machine) for machine in self._running_members())

    def expiry_is_done(self) -> bool:
        """Whether no leader with active expiry holds a key or hash field that expired over a second ago."""
        return not any(
            database.needs_expiry(shard_ctx.clocks.now_ms() - 1000)
            for machine in self._running_members()
            for shard_ctx in machine.node.shards
            if shard_ctx.shard.raft.leader is not None and shard_ctx._node.settings.active_expire
            for database in shard_ctx.shard.keyspace.databases.values()
        )

    def settle(self, within_ns: int = 60 * SECOND) -> None:
        """After all faults are healed, wait for the nodes to converge and compare their state."""
        # Migrated keys are deleted from the source a few at a time.
        self.run_until(self._moves_are_over, MOVES_NS, "a migration does not finish, or leaves keys behind")
        self.run_until(self._transactions_are_over, within_ns, "a shard stays locked or a transaction undecided")

        def agree() -> bool:
            there = self._running_members()
            if not there:
                return False
            if any(len(machine.node.shards) < len(self.groups) - 1 for machine in there):
                return False
            versions = {machine.node.config.metadata.version for machine in there}
            table = there[0].node.config.metadata
            shards = [[machine.shard_ctx(group) for machine in there] for group in self.groups[1:]]
            if not (self._moves_are_over() and self._transactions_are_over()):
                return False
            if not table.copies and not all(shard_ctx.shard.has_data for each in shards for shard_ctx in each):
                return False  # the newest member still lacks a replica
            if table.copies and (
                next_placement(table) or any(each.leaving or each.left for each in table.shards.values())
            ):
                return False
            if any(
                m.id in each.replicas and not m.shard_ctx(group).shard.has_data
                for m in there
                for group, each in table.shards.items()
            ):
                return False  # an added replica still awaits its snapshot
            agreed = all(
                len({shard_ctx.shard.applied.index for shard_ctx in each if shard_ctx.shard.has_data}) == 1
                for each in shards
            )
            served = all(sum(shard_ctx.is_effective_leader() for shard_ctx in each) == 1 for each in shards)
            # Nodes without a replica must also know the leader, to forward commands.
            known = all(len({shard_ctx.shard.raft.leader_id for shard_ctx in each}) == 1 for each in shards)
            # The metadata group may be idle and quiesced.
            config_leaders = {machine.node.config.raft.leader_id for machine in there}
            known = known and config_leaders == {machine.id for machine in there if machine.node.config.raft.leader}
            leaving = any(machine.node.config.metadata.leaving() for machine in there)
            # Ignore former members: they may have lost state when they dropped the replica.
            amnesiac = any(
                (raft.amnesiac and not raft.conf.is_unknown)
                or any(each in raft.amnesiac_peers for each in raft.conf.members())
                for machine in there
                for _, raft in machine.rafts()
            )
            return agreed and served and known and len(versions) == 1 and not leaving and not amnesiac

        self.run_until(agree, within_ns, "the nodes do not converge")
        for node in self.members():
            machine = self.machine_of(node)
            assert machine is not None
            self.invariants.everything(machine)
            self.invariants.transactions.check_ledgers(machine.node)
        self.invariants.check_placement()

    def describe(self) -> str:
        """Return a one-line summary of each node."""
        return "\n".join(f"m{number}: {summary(machine)}" for number, machine in self.machines.items())
