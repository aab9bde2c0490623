"""The invariants that every simulation checks.

After every event, for each group of the affected node:

* Election safety: at most one leader per term (Raft paper, figure 3).
* A voter grants at most one vote per term, across restarts.
* Votes and acknowledgements are sent only after their fsync.
* Log matching: entries with the same index and term are equal on all nodes, as are all earlier entries.
* Leader completeness: a new leader has every committed entry.
* A leader commits by counting replicas only for entries of its own term (section 5.4.2).
* A committed entry never changes and is durable on a majority of voters. This is rechecked after each crash.
* The commit index, applied index and replicated clock never decrease within a process. The exception is a node that
  truncates a corrupt log, which first records the state loss on disk.
* Leases never overlap, a lease holder has every committed entry, and a lease read sees everything that any node has
  applied. These are skipped if clock drift exceeds the configured bound.
* A quiesced follower has the leader's whole log, unless the leader knows that it is absent.
* Load alone causes no leader change.
* No node is removed from the cluster metadata while it is still a voter.
* The slot map is up to date after a membership change.
* A read index reaches only its own shard, and an image with imported keys equals the state at its index (`watched`).
* No handler accesses a key outside its call's footprint (`support.footprint_check`).
* The Raft core's `check()` passes.

Across shards: no slot has two owners, no shard logs a client's write or executes a read in a slot that it does not own
(`owners`), and at the end no shard has keys in another's slots. `transaction_invariants` checks the commit protocol,
`granted_keys` the key locks, and `backup_cuts` that backups have whole transactions.

At every applied index, all nodes agree on the keys that the entry names, the database generations, the order of
waiters and the transaction ledger.

At every 32nd applied index and at the end, nodes at the same index have identical state (state machine safety). At
every 256th event and at the end, `Node.check()` runs recursively, down to each value, and `cache_invariants` checks the
value cache. A `thorough` run does all this every time.

At the end, with all faults healed: a leader is elected, every node serves a client, all replicas are identical, no
waiter outlives its client, and each key's history is linearizable (`clients`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, NO_NODE, GroupId, Index, NodeId, Term
from redraft.levels import NEWEST, PAGED_GROUPS, PAGES
from redraft.node.peers.amnesia import BootHistory
from redraft.node.ready.ready_loop import Persist
from redraft.node.transport.transaction_messages import TransactionMessage
from redraft.raft.member import RaftNode
from redraft.raft.messages import AnyMessage, AppendReply, ConfState, Entry, Vote, VoteReply
from redraft.raft.status import Role
from redraft.shard.shard import Shard
from redraft.slots import key_slot
from sim.checkers.cache_invariants import check_cache
from sim.checkers.granted_keys import GrantedKeys
from sim.checkers.owners import Owners, slots_of
from sim.checkers.stored_values import check_pins, keys_of
from sim.checkers.transaction_invariants import TransactionInvariants
from sim.inspection.state import digest_of, level_of, trace_of
from sim.machines.disk import has_entry

if TYPE_CHECKING:
    from sim.machines.machine import Machine
    from sim.runs.cluster import Cluster

DIGEST_EVERY = 32
"""Applied indexes between state comparisons; 1 in a thorough run."""
CHECK_EVERY = 256
"""Events between full node checks; 1 in a thorough run."""


class InvariantError(Exception):
    """An invariant was violated."""


def require(holds: object, text: str) -> None:
    """Raise InvariantError if `holds` is false."""
    if not holds:
        raise InvariantError(text)


class GroupFacts:
    """Everything observed about a group during the run."""

    def __init__(self) -> None:
        self.leaders: dict[Term, NodeId] = {}
        self.votes: dict[tuple[NodeId, Term], NodeId] = {}
        self.lost_votes: set[tuple[NodeId, Term]] = set()
        """The keys of the `votes` that a disk rollback has erased."""
        self.entries: dict[tuple[Index, Term], tuple[Entry, Term]] = {}
        """Every entry ever written, with its predecessor's term."""
        self.committed: list[Entry] = []
        """All committed entries; position 0 holds index 1."""
        self.conf = ConfState()
        """The configuration at the end of the log of the node that committed last."""
        self.conf_of_commit = ConfState()
        """That node's configuration at its commit index. It may have appended a change later in the same event."""
        self.leading: dict[int, Machine] = {}
        """The current leaders, by machine number."""


class Seen:
    """The last observed state of one Raft member in one process."""

    __slots__ = ("applied", "commit", "conf", "fingerprint", "leads", "time_ms", "written")

    def __init__(self, applied: Index, commit: Index, written: Index) -> None:
        self.applied = applied
        self.commit = commit
        self.written = written
        self.conf: ConfState | None = None
        """The applied configuration."""
        self.leads = Term(0)
        self.time_ms = 0
        """The replicated clock."""
        self.fingerprint: tuple[Any, ...] = ()
        """Summary of the Raft state. While it is unchanged, only leases need checking."""


WAKE_UP_CHECK_EVERY = 16
"""Events between searches for a lost wake-up, which other work may soon conceal."""


class Invariants:
    """Checks the invariants of one cluster."""

    def __init__(self, cluster: Cluster, *, thorough: bool = False) -> None:
        self._cluster = cluster
        self._digest_every = 1 if thorough else DIGEST_EVERY
        self._check_every = 1 if thorough else CHECK_EVERY
        self.releases_waits: Machine | None = None
        """The last machine unpaused after a migration. Its blocked clients are checked after every event."""
        self.groups = {group: GroupFacts() for group in cluster.groups}
        self.digests: dict[tuple[GroupId, Index], tuple[str, NodeId]] = {}
        self.traces: dict[tuple[GroupId, Index], tuple[int, NodeId]] = {}
        """The result of each entry, and the node that reported it first."""
        self.owners = Owners()
        self.transactions = TransactionInvariants()
        self.granted_keys = GrantedKeys()
        self._seen: dict[tuple[int, GroupId], Seen] = {}
        self._count = 0
        self._max_applied = dict.fromkeys(cluster.groups, Index(0))
        self.leases_hold = True
        """Whether clock drift stays within the configured bound."""
        self.acknowledged_is_durable = True
        """Whether every node has `appendfsync always`. Otherwise power loss can drop acknowledged entries, and only
        election safety and log matching are checked."""
        self.expects_stable_leader = False
        self.has_exhausted_disks = False
        """Whether a leader may have resigned for lack of space."""
        """Whether the run has no faults that justify a leader change."""

    def add_group(self, group: GroupId) -> None:
        """Start tracking a new group."""
        self.groups[group] = GroupFacts()
        self._max_applied[group] = Index(0)

    # Process lifecycle.

    def opened_group(self, machine: Machine, group: GroupId) -> None:
        """Called when a process has opened a new group."""
        self._seen[machine.number, group] = Seen(Index(0), Index(0), Index(0))

    def opened(self, machine: Machine) -> None:
        """Called when a process has loaded its data."""
        for group, raft in machine.rafts():
            # Entries covered by the image are checked through the state digest.
            self._seen[machine.number, group] = Seen(Index(0), raft.commit_index, Index(0))
            self._read_log(machine, group)
            known = Index(len(self.groups[group].committed))
            if raft.commit_index > known:
                # The node crashed in the same event in which it committed.
                self._commit(machine, group, raft, known)

    def persisting_at_start(self, machine: Machine, persists: list[Persist]) -> None:
        """Note the entries of a starting sole voter, which may commit and compact them before its first event."""
        for group, _, ready in persists:
            if ready.entries:
                self._write(machine, group, ready.entries)

    def _read_log(self, machine: Machine, group: GroupId) -> None:
        log = machine.disk.logs[group]
        if log.last_index() >= log.first_index():
            self._write(machine, group, log.entries(log.first_index(), Index(log.last_index() + 1), 1 << 60))

    def closed(self, machine: Machine) -> None:
        """Called when a process has exited."""
        for facts in self.groups.values():
            facts.leading.pop(machine.number, None)

    def crashed(self) -> None:
        """Check after a crash that the last committed entry is still durable on a majority."""
        for group, facts in self.groups.items():
            if facts.committed and self.acknowledged_is_durable:
                self._require_majority(group, facts.committed[-1])

    def replica_dropped(self, machine: Machine, group: GroupId) -> None:
        """Check that a node may drop its replica of a shard, and reset the tracked state."""
        record = machine.node.config.metadata.shards[group]
        # The shard may be reassigned to the node while the drop is pending, provided it accepts no entries.
        holders = () if machine.shard_ctx(group).lifecycle.ignores_raft else (*record.replicas, *record.leaving)
        require(machine.id not in holders, f"node {machine.id} drops its replica of shard {group} while assigned to it")
        conf = self.groups[group].conf_of_commit
        require(not conf.is_voter(machine.id), f"node {machine.id} drops its replica of shard {group} while a voter")
        self._seen[machine.number, group] = Seen(Index(0), Index(0), Index(0))

    def dropped(self, machine: Machine, group: GroupId) -> None:
        """Check that a node recorded its state loss before truncating a corrupt log, and lower its tracked commit
        index."""
        boot_history = msgspec.json.decode(machine.disk.boot_history or b"{}", type=BootHistory)
        require(
            group in boot_history.forgotten,
            f"node {machine.id} drops entries of shard {group} without durably recording the state loss",
        )
        seen = self._seen[machine.number, group]
        seen.commit = min(seen.commit, machine.shard_ctx(group).shard.raft.commit_index)

    def check_placement(self) -> None:
        """Check in a settled cluster that replica placement matches the metadata and the replication factor."""
        # A node removed while isolated has stale metadata.
        table = max((machine.node.config.metadata for machine in self._cluster.up()), key=lambda table: table.version)
        machines = [machine for machine in self._cluster.up() if machine.id in table.nodes]
        limit = int(table.settings.values.get("once-limit", 0))
        require(not limit or {each.node.settings.once_limit for each in machines} == {limit}, "a node lacks a setting")
        for group, record in table.shards.items():
            holding = {machine.id for machine in machines if machine.shard_ctx(group).shard.has_data}
            require(holding == {*record.replicas}, f"nodes {holding} hold shard {group}, but the metadata has {record}")
            wanted = min(table.copies or len(machines), len(machines))
            require(len(holding) == wanted, f"{len(holding)} nodes hold shard {group}, expected {wanted}")

    def roll_back(self, machine: Machine) -> None:
        """Discard the self-votes that a disk rollback lost. The node may vote again in such a term: any peer that voted
        for it would report the term, and it would then abstain."""
        for group, facts in self.groups.items():
            durable = machine.disk.durable.get(group)
            term = 0 if durable is None else durable.hard_state.term
            for (voter, later), candidate in [*facts.votes.items()]:
                if voter == candidate == machine.id and later > term and facts.leaders.get(later) != voter:
                    del facts.votes[voter, later]
                elif voter == machine.id and later > term:
                    facts.lost_votes.add((voter, later))

    # Messages.

    def message(self, machine: Machine, group: GroupId, message: AnyMessage) -> None:
        """Check an outgoing Raft message."""
        if isinstance(message, AppendReply):
            if (
                group != METADATA_GROUP
                and (replica := machine.shard_ctx(group).lifecycle).drop_pending
                and not replica.ignores_raft
            ):
                record = machine.node.config.metadata.shards[group]
                require(
                    machine.id not in record.replicas, f"node {machine.id} accepts entries while dropping its replica"
                )
            if not message.rejected and self.acknowledged_is_durable:
                durable = machine.disk.kept[group]
                require(
                    message.index <= max(durable.last_index(), durable.start.index),
                    f"node {machine.id} acknowledges entry {message.index}, but only {durable.last_index()} is durable",
                )
        elif isinstance(message, VoteReply):
            if message.granted and not message.pre:
                self._vote(machine, group, message.term, message.to)
                if self._cluster.on_vote is not None and group == self._cluster.focus:
                    self._cluster.on_vote(machine, message.to)
        elif isinstance(message, Vote) and not message.pre:
            self._vote(machine, group, message.term, machine.id)

    def transaction_message(self, machine: Machine, message: TransactionMessage) -> None:
        """Check a message of the commit protocol, to another node or to the sender itself."""
        if self.acknowledged_is_durable:
            self.transactions.on_message(message)
            self.granted_keys.on_message(machine, message)

    def _vote(self, machine: Machine, group: GroupId, term: Term, candidate: NodeId) -> None:
        if candidate == machine.id and machine.is_amnesiac():
            # A node unaware of its state loss may request votes. Peers that know of the loss refuse them.
            return
        hard = machine.disk.durable[group].hard_state
        # A node with a later durable term cannot vote in this term again.
        require(
            hard.term > term or (hard.term, hard.vote) == (term, candidate),
            f"node {machine.id} sends its vote for {candidate} in term {term}, but the durable state is {hard}",
        )
        facts, ballot = self.groups[group], (machine.id, term)
        if candidate == machine.id and ballot in facts.lost_votes and term not in facts.leaders:
            # A rollback that erases only terms without a leader leaves the log whole, so `is_amnesiac` misses it.
            facts.lost_votes.remove(ballot)
            del facts.votes[ballot]
        known = facts.votes.setdefault(ballot, candidate)
        require(known == candidate, f"node {machine.id} votes for {known} and for {candidate} in term {term}")

    # Reads.

    def read(self, machine: Machine, group: GroupId) -> None:
        """Check that a leader's lease read is not stale."""
        applied, most = machine.shard_ctx(group).shard.applied.index, self._max_applied[group]
        require(
            applied >= most or not self.leases_hold or not self.acknowledged_is_durable,
            f"node {machine.id} serves a stale read at index {applied}; another node has applied {most}",
        )

    # Events.

    def after(self, machine: Machine) -> None:
        """Check a node after an event."""
        if machine.footprint_violations:
            raise InvariantError(f"node {machine.id}: {machine.footprint_violations[0]}")
        for group, raft in machine.rafts():
            self._look(machine, group, raft)
        if machine.node.memory.value_cache.converts and machine.node.config.metadata.level < PAGES:
            raise InvariantError(f"node {machine.id} stores values in pages that older nodes cannot read")
        if machine.node.memory.value_cache.pages.stream_level >= PAGED_GROUPS > machine.level:
            raise InvariantError(f"node {machine.id} pages consumer groups before its upgrade")
        for shard_ctx in machine.node.shards:
            if (pages := shard_ctx.shard.keyspace.cold_store.pages).pins:
                check_pins(machine.disk.images[shard_ctx.shard.group], pages)
        if self._count % WAKE_UP_CHECK_EVERY == 0 and not machine.node.loading:
            machine.node.check_wake_ups()
        self._count += 1
        if self._count % self._check_every == 0:
            machine.node.check()
            check_cache(machine)
        elif machine is self.releases_waits:
            for shard_ctx in machine.node.shards:
                shard_ctx.blocking.check()
        if machine.node.shards[0].is_quiesced:  # rare for the first shard, which any client wakes
            machine.node.timing.quiescence.check()

    def _look(self, machine: Machine, group: GroupId, raft: RaftNode) -> None:
        seen = self._seen[machine.number, group]
        log = raft._log
        unstable = log._unstable
        fingerprint = (
            raft.term, raft.role, log.committed, raft._applied, log.stable, unstable and unstable[-1],
            group != METADATA_GROUP and machine.shard_ctx(group).is_quiesced,
        )  # fmt: skip
        facts = self.groups[group]
        if fingerprint == seen.fingerprint:
            if len(facts.leading) > 1:
                self._compare_leases(group)
            return
        seen.fingerprint = fingerprint
        raft.check()
        if unstable:
            self._write(machine, group, log._unstable)
        committed, applied = raft.commit_index, raft._applied
        if committed != seen.commit:
            require(committed > seen.commit, f"node {machine.id}: the commit index goes back to {committed}")
            if raft.role is Role.LEADER and committed >= log.first_index:
                require(
                    log.term(committed) == raft.term,
                    f"group {group}: node {machine.id} commits entry {committed} of term {log.term(committed)} by"
                    f" counting in term {raft.term}",
                )
            self._commit(machine, group, raft, seen.commit)
            seen.commit = committed
        if applied != seen.applied:
            require(applied > seen.applied, f"node {machine.id}: the applied index goes back to {applied}")
            seen.applied = applied
            if group != METADATA_GROUP:
                self._max_applied[group] = max(self._max_applied[group], applied)
                time_ms = machine.shard_ctx(group).shard.applied.time_ms
                require(time_ms >= seen.time_ms, f"node {machine.id}: the replicated clock goes back to {time_ms}")
                seen.time_ms = time_ms
                if raft.applied_conf != seen.conf and not machine.node.loading:
                    seen.conf = raft.applied_conf
                    machine.node.slot_map.check()
            else:
                self._require_voters_stay(machine)
            if group != METADATA_GROUP and applied % self._digest_every == 0:
                self.digest(machine, group)
        if raft.role is Role.LEADER:
            if seen.leads != raft.term:
                seen.leads = raft.term
                self._became_leader(machine, group, raft)
            facts.leading[machine.number] = machine
        else:
            seen.leads = Term(0)
            if facts.leading:
                facts.leading.pop(machine.number, None)
        if len(facts.leading) > 1:
            self._compare_leases(group)
        if _is_quiesced(machine, group):
            self._require_full_log(machine, group, raft)

    def _require_full_log(self, machine: Machine, group: GroupId, raft: RaftNode) -> None:
        """Check that a quiesced follower has the leader's whole log, since nothing more would be sent. The leader wakes
        when an absent member returns."""
        leading = self._cluster.machine_of(raft.leader_id)
        leader = dict(leading.rafts()).get(group) if leading is not None and leading.up else None
        if leading is None or leader is None or not _is_quiesced(leading, group):
            return
        if (
            leader.term == raft.term
            and leader.conf.has(machine.id)
            and machine.id in leading.node.timing.quiescence.present
        ):
            ends = [(each.commit_index, each.last_index) for each in (raft, leader)]
            require(
                ends[0] == ends[1], f"group {group}: node {machine.id} quiesced at {ends[0]}, its leader at {ends[1]}"
            )

    def _require_voters_stay(self, machine: Machine) -> None:
        table = machine.node.config.metadata
        for group, facts in self.groups.items():
            voters = (*facts.conf.voters, *facts.conf.outgoing)
            gone = [node for node in voters if node <= table.last_node and node not in table.nodes]
            require(not gone, f"group {group}: voters {gone} were removed from the metadata")

    def _became_leader(self, machine: Machine, group: GroupId, raft: RaftNode) -> None:
        facts = self.groups[group]
        may_lead = not self.expects_stable_leader or self._cluster.moves_slots  # new shards trigger leader balancing
        may_lead |= self.has_exhausted_disks
        require(may_lead, f"group {group}: load alone made node {machine.id} leader in term {raft.term}")
        known = facts.leaders.setdefault(raft.term, machine.id)
        require(known == machine.id, f"group {group}: nodes {known} and {machine.id} lead in term {raft.term}")
        if facts.committed and self.acknowledged_is_durable and raft.term == max(facts.leaders):
            # A leader elected after a later term has begun may lack that term's commits.
            last = facts.committed[-1]
            has = raft.last_index >= last.index and (
                last.index < raft._log.first_index or raft._log.matches(last.index, last.term)
            )
            require(
                has,
                f"group {group}: node {machine.id} leads in term {raft.term} with a log up to {raft.last_index}"
                f" and lacks the committed entry {last.index} of term {last.term}",
            )
        if self._cluster.on_leader is not None and group == self._cluster.focus:
            self._cluster.on_leader(machine)

    def _compare_leases(self, group: GroupId) -> None:
        if not self.leases_hold or not self.acknowledged_is_durable:
            return
        facts = self.groups[group]
        holders = []
        for machine in facts.leading.values():
            raft = dict(machine.rafts())[group]
            until_ms = raft.lease_until_ms
            if until_ms >= 0 and machine.clock.monotonic_ns() < until_ms * 1_000_000:
                holders.append(machine.id)
                require(
                    raft.commit_index >= len(facts.committed),
                    f"group {group}: node {machine.id} has a lease in term {raft.term} and has committed"
                    f" {raft.commit_index}; another has committed {len(facts.committed)}",
                )
        require(len(holders) <= 1, f"group {group}: the leases of nodes {holders} overlap")

    def _write(self, machine: Machine, group: GroupId, entries: Sequence[Entry]) -> None:
        """Check log matching for newly written entries."""
        known = self.groups[group].entries
        seen = self._seen[machine.number, group]
        if len(entries) == 1 and (entries[0].index, entries[0].term) in known and seen.written == entries[0].index:
            return
        log = machine.disk.logs[group]
        raft_log = dict(machine.rafts())[group]._log
        for entry in entries:
            place = (entry.index, entry.term)
            before = entries[entry.index - entries[0].index - 1].term if entry.index > entries[0].index else None
            if before is None:
                previous = Index(entry.index - 1)
                before = log.start.term if previous == log.start.index else raft_log.term(previous)
            other, other_before = known.setdefault(place, (entry, before))
            require(
                other == entry and other_before == before,
                f"group {group}: node {machine.id} has a conflicting entry {entry.index} of term {entry.term}",
            )
        seen.written = entries[-1].index

    def _commit(self, machine: Machine, group: GroupId, raft: RaftNode, since: Index) -> None:
        facts = self.groups[group]
        committed = facts.committed
        log = raft._log
        low = max(since + 1, log.first_index)
        entries = self._compacted_unseen(group, raft) if self.acknowledged_is_durable else []
        if low <= min(raft.commit_index, log.stable):
            # Bypass the store, so that this read does not detect corruption on the node's behalf.
            entries += machine.disk.logs[group].entries(Index(low), Index(log.stable + 1), 1 << 60)
        entries += [entry for entry in log._unstable if entry.index >= low]
        for entry in entries:
            if entry.index > raft.commit_index:
                break
            if not self.acknowledged_is_durable:
                facts.conf = raft.conf if raft.role is Role.LEADER else facts.conf
                continue
            if entry.index <= len(committed):
                other = committed[entry.index - 1]
                require(
                    other == entry,
                    f"group {group}: entry {entry.index} was committed in term {other.term}, and node"
                    f" {machine.id} has another of term {entry.term} committed",
                )
            else:
                require(
                    entry.index == len(committed) + 1,
                    f"group {group}: node {machine.id} commits entry {entry.index}; {len(committed)} was the last",
                )
                committed.append(entry)
                facts.conf = raft.conf
                known = [conf for index, conf in raft._confs._states if index <= raft.commit_index]
                facts.conf_of_commit = known[-1] if known else raft.conf
                self._require_majority(group, entry)

    def _compacted_unseen(self, group: GroupId, raft: RaftNode) -> list[Entry]:
        """Return the entries that a node committed and compacted within one event, after detecting log corruption."""
        facts = self.groups[group]
        found: list[Entry] = []
        last = Index(raft.first_index - 1)
        if last > len(facts.committed):
            term = raft._log.term(last)
            for index in range(last, len(facts.committed), -1):
                entry, term = facts.entries.get((Index(index), term)) or self._on_a_disk(group, Index(index), term)
                found.insert(0, entry)
        return found

    def _on_a_disk(self, group: GroupId, index: Index, term: Term) -> tuple[Entry, Term]:
        """Find an entry that was written and synced within one event. Returns it with its predecessor's term."""
        for machine in self._cluster.machines.values():
            log = machine.disk.logs.get(group)
            if log is not None and log.first_index() <= index <= log.last_index() and log.term(index) == term:
                return log.entries(index, Index(index + 1), 1)[0], log.term(Index(index - 1))
        raise InvariantError(f"group {group}: entry {index} of term {term} is committed, and on no disk")

    def _require_majority(self, group: GroupId, entry: Entry) -> None:
        facts = self.groups[group]
        lacking = self._lacking(group, entry, facts.conf)
        if lacking and facts.conf_of_commit != facts.conf:
            lacking = self._lacking(group, entry, facts.conf_of_commit)
        require(not lacking, f"group {group}: entry {entry.index} of term {entry.term} is committed and {lacking}")

    def _lacking(self, group: GroupId, entry: Entry, conf: ConfState) -> str:
        """Describe which voters have an entry if they are no majority; otherwise return an empty string."""
        for voters in (conf.voters, conf.outgoing):
            machines = [(node, self._cluster.machine_of(node)) for node in voters]
            having = [node for node, machine in machines if machine is not None and _has(machine, group, entry)]
            if voters and len(having) <= len(voters) // 2:
                return f"durable only on {having} of {list(voters)}"
        return ""

    # State comparison.

    def applied(self, machine: Machine, group: GroupId, entry: Entry) -> None:
        """Check the result of an applied entry."""
        if not self.acknowledged_is_durable:
            return
        if machine.level < NEWEST:
            level = level_of(machine, entry)
            require(level <= machine.level, f"node {machine.id} is too old for entry {entry.index} of level {level}")
        traces = trace_of(machine, group, entry)
        other, node = self.traces.setdefault((group, entry.index), (traces, machine.id))
        require(other == traces, f"node {machine.id} applies entry {entry.index} differently from node {node}")
        fault = self.owners.maybe_fault(machine, group, entry)
        require(not fault, f"group {group}, entry {entry.index}: {fault}")
        self.granted_keys.on_applied(machine, group, entry, self.transactions.on_applied(group, entry))

    def digest(self, machine: Machine, group: GroupId = FIRST_SHARD_GROUP) -> str:
        """Return a replica's state digest, checking it against other replicas at the same index."""
        index = machine.shard_ctx(group).shard.applied.index
        digest = digest_of(machine, group)
        if not self.acknowledged_is_durable or machine.shard_ctx(group).shard.raft.is_halted:
            return digest
        other, node = self.digests.setdefault((group, index), (digest, machine.id))
        require(other == digest, f"nodes {node} and {machine.id} have different state at index {index}")
        return digest

    def agree(self) -> None:
        """Check that replicas with the same leader and applied index are identical. This holds even if acknowledged
        entries were lost, because a diverged node stops with an error."""
        known: dict[tuple[GroupId, Term, Index], tuple[str, NodeId]] = {}
        for machine, shard_ctx in [(each, shard_ctx) for each in self._cluster.up() for shard_ctx in each.node.shards]:
            shard = shard_ctx.shard
            if shard.raft.leader_id != NO_NODE and not shard.raft.is_halted:
                digest = digest_of(machine, shard.group)
                place = (shard.group, shard.raft.term, shard.applied.index)
                other, node = known.setdefault(place, (digest, machine.id))
                require(other == digest, f"nodes {node} and {machine.id} diverged silently")

    def everything(self, machine: Machine) -> None:
        """Run every check on one node."""
        machine.node.check()
        check_cache(machine)
        for shard_ctx in machine.node.shards:
            self.digest(machine, shard_ctx.shard.group)
            if len(machine.node.shards) > 1:
                self._require_own_keys(machine, shard_ctx.shard)

    @staticmethod
    def _require_own_keys(machine: Machine, shard: Shard) -> None:
        """Check that a shard has no keys in another shard's slots."""
        slots = slots_of(machine, shard) | shard.keyspace.hidden()
        for database in shard.keyspace.databases.values():
            for key in keys_of(machine.disk.images[shard.group], database):
                require(
                    key_slot(key) in slots, f"node {machine.id}: shard {shard.group} has another shard's key {key!r}"
                )

    def nobody_waits(self) -> bool:
        """Whether no member has a blocked command. A waiter that outlived its client would consume and lose an
        element."""
        members = [self._cluster.machine_of(node) for node in self._cluster.members()]
        return all(
            each
            and each.up
            and not any(shard_ctx.shard.keyspace.waiters.replicated() for shard_ctx in each.node.shards)
            for each in members
        )


def _has(machine: Machine, group: GroupId, entry: Entry) -> bool:
    """Whether a machine counts as storing an entry durably. A rolled-back machine counts, because it does not vote
    until it has the entry again. Wiped and permanently corrupt machines do not vote either."""
    if (machine.lost or machine.disk).has_durable(group, entry):
        return True
    had = machine.destroyed_logs or (machine.forgotten if machine.is_amnesiac() else {})
    return group in had and has_entry(had[group], entry)


def _is_quiesced(machine: Machine, group: GroupId) -> bool:
    """Whether a group has quiesced on a machine, not just announced it. The metadata group has no shard context."""
    if group == METADATA_GROUP:
        return machine.node.config.raft.is_quiesced
    return machine.shard_ctx(group).is_quiesced and machine.shard_ctx(group).shard.raft.is_quiesced
