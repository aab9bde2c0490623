"""One seeded simulation run and its outcome."""

from __future__ import annotations

import gc
import logging
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any, NamedTuple

from sim.checkers.backup_cuts import check_restores
from sim.checkers.invariants import InvariantError
from sim.faults.cache_budgets import CacheBudgets
from sim.faults.chaos import FAULT_FREE_NS, Chaos
from sim.faults.former_replicas import FormerReplicas
from sim.faults.full_disks import FullDisks
from sim.faults.gateways import Gateways
from sim.faults.huge_values import HugeValues
from sim.faults.idle_periods import IdlePeriods
from sim.faults.image_chaos import ColdRecordChaos, ImageChaos
from sim.faults.lagging import LaggingReplicas
from sim.faults.log_chaos import LogChaos, LostEntriesChaos
from sim.faults.long_jobs import LongJobs
from sim.faults.narrow_changes import NarrowChanges
from sim.faults.replica_chaos import ReplicaChaos
from sim.faults.rolling_upgrade import RollingUpgrade
from sim.faults.scrub_chaos import Scrubs
from sim.faults.sick_nodes import SickNodes
from sim.faults.silent_nodes import SilentNodes
from sim.faults.slot_chaos import SlotChaos
from sim.faults.transaction_chaos import TransactionChaos
from sim.faults.unauthorized_peers import UnauthorizedPeers
from sim.inspection.trace import Trace
from sim.machines.events import MS, SECOND, Events
from sim.runs.cluster import Cluster
from sim.runs.feature_pairs import FeaturePairs, Pair
from sim.runs.profiles import draws_scenarios, parameter
from sim.runs.recurring_events import RecurringEvents
from sim.runs.swarm import draw_copies, draw_features, draw_shards, draw_slowdown
from sim.runs.switches import is_included
from sim.workloads.caching import CachingWorkload
from sim.workloads.canary_keys import CanaryKeys
from sim.workloads.clients import Clients
from sim.workloads.command_bursts import CommandBursts
from sim.workloads.continuous_workload import ContinuousWorkload
from sim.workloads.cross_slot import CrossSlotWorkload
from sim.workloads.crowd_workload import CrowdWorkload
from sim.workloads.cutover_races import CutoverRaces
from sim.workloads.evicted_hashes import EvictedHashes
from sim.workloads.expiry import Expiry
from sim.workloads.expiry_events import ExpiryEvents
from sim.workloads.field_workload import FieldWorkload
from sim.workloads.job_queues import JobQueues
from sim.workloads.keyspace_events import KeyspaceEventWorkload
from sim.workloads.lockstep import LockstepPeriods
from sim.workloads.long_scripts import LongScripts
from sim.workloads.operators import Operators
from sim.workloads.pipeline_bursts import PipelineBursts
from sim.workloads.pubsub import PubSubWorkload
from sim.workloads.search_workload import DocumentWriter, Searcher, search_sizes
from sim.workloads.shard_admin import ShardAdmin
from sim.workloads.shared_keys import SharedKeys
from sim.workloads.single_request import SingleRequest
from sim.workloads.streams import Stream
from sim.workloads.transaction_workload import TransactionWorkload
from sim.workloads.user_changes import UserChanges
from sim.workloads.value_workload import ValueWorkload

SETTLE_NS = 90 * SECOND
MAX_COPY_NS = 300 * SECOND
TIMINGS = ((50, 500), (100, 1000), (150, 1000), (150, 1000), (200, 1000), (200, 1000))
"""Heartbeat intervals and election timeouts. Heartbeats take much of a run's CPU time."""
LEASELESS_SHARE = 0.08
"""Fraction of runs in which `max-clock-drift` disables leases."""


class Outcome(NamedTuple):
    """The result of a run."""

    seed: int
    violation: str
    """The violation, or empty if there was none."""
    digest: str
    """Digest of all events."""
    virtual_seconds: float
    cpu_seconds: float
    events: int
    operations: int
    unknown: int
    entries: int
    terms: int
    shards: int
    nodes: int
    gateways: int
    faults: dict[str, int]
    errors: dict[str, int]
    undecided: int
    """Number of keys whose linearizability check timed out."""
    moves: dict[str, int]
    """See `SlotChaos.counts`; empty in runs without migrations."""
    transactions: dict[str, int]
    """The numbers of cross-shard commits and aborts, of rare lock states, and of the faults at each protocol step."""
    cache: dict[str, int]
    """See `CacheBudgets.counts`; empty in runs without budgets."""
    pairs: dict[Pair, int]
    """See `sim.runs.feature_pairs`; empty in directed scenarios."""
    standby: dict[str, int]
    """What happened between two clusters (`sim.standby`); empty in runs with one."""

    @staticmethod
    def of(cluster: Cluster, violation: str, cpu_seconds: float) -> Outcome:
        """The outcome without the figures of clients and faults."""
        events, invariants, logged = cluster.events, cluster.invariants, cluster.invariants.transactions
        facts = [invariants.groups[group] for group in cluster.groups[1:]]
        transactions = {"committed": len(logged.committed), "aborted": len(logged.aborted)}
        return Outcome(
            cluster.seed, violation, events.digest(), events.now_ns / SECOND, cpu_seconds, events.count,
            operations=0, unknown=0, faults={}, errors={}, undecided=0, moves={}, pairs={}, standby={},
            entries=sum(len(each.committed) for each in facts),
            terms=max(max(each.leaders, default=0) for each in facts),
            shards=len(cluster.first_groups) - 1, nodes=len(cluster.machines), gateways=len(cluster.gateways),
            transactions={**transactions, **logged.counts, **invariants.granted_keys.counts},
            cache=cluster.cache_budgets.counts() if cluster.cache_budgets else {},
        )  # fmt: skip

    def line(self) -> str:
        """Return a one-line summary."""
        verdict = "ok" if not self.violation else "VIOLATION " + self.violation.splitlines()[0]
        faults = sum(self.faults.values())
        return (
            f"seed {self.seed}: {verdict}; {self.digest[:16]} {self.virtual_seconds:.0f} s in {self.cpu_seconds:.1f} s"
            f" CPU, {self.events} events, {self.operations} operations ({self.unknown} unknown), {self.entries}"
            f" entries, {self.terms} terms, {self.nodes} nodes, {faults} faults"
            + (f", {self.shards} shards" if self.shards > 1 else "")
            + (f", {self.gateways} gateways" if self.gateways else "")
            + (f", {self.moves['done']} moves" if self.moves else "")
            + (f", {self.transactions['committed']} cross-shard commits" if self.transactions["committed"] else "")
            + "".join(f", {count} {name}" for name, count in sorted((self.cache | self.standby).items()))
        )


class Run:
    """A cluster with the workloads and faults drawn from a seed."""

    def __init__(
        self,
        seed: int,
        *,
        trace: Trace | None = None,
        beyond_drift: bool = False,
        beyond_disks: bool = False,
        thorough: bool = False,
        with_pubsub: bool = False,
        shards: int = 1,
        copies: int = 0,
        events: Events | None = None,
    ) -> None:
        """`with_pubsub` forces pub/sub clients. `copies` is the number of replicas per shard; 0 means all nodes."""
        random = Random(f"{seed}/run")
        self.seed = seed
        self.features = features = draw_features(seed, shards)
        self.beyond_drift = beyond_drift
        self.beyond_disks = beyond_disks
        size = parameter("nodes", random.choice(parameter("node_counts", (1, 3, 3, 3, 3, 3, 5))))
        heartbeat, election = random.choice(parameter("timings", TIMINGS))
        settings: dict[str, Any] = {
            "heartbeat_interval": heartbeat,
            "election_timeout": election,
            "max_clock_drift": election // 10,
            "flush_dirty_keys": random.choice((5, 12, 40)),
            "flush_log_bytes": parameter("flush_log_bytes", random.choice((500, 2000, 20000))),
            "log_retain_entries": parameter("log_retain_entries", random.choice((0, 3, 10, 100))),
            "log_retain_bytes": Random(f"{seed}/retention").choice((0, 1000, 10_000, 1 << 28, 1 << 28)),
            "busy_reply_threshold": Random(f"{seed}/busy").choice((20, 100, 400)),
        }
        is_leaseless = has_no_leases(seed)
        if is_leaseless:
            settings["max_clock_drift"] = election
        # Without pre-vote (always on in production), an unelectable node with a fast clock could disrupt every
        # election.
        raft_options: dict[str, Any] = {
            "pre_vote": parameter("pre_vote", random.random() < 0.8) or beyond_drift or is_leaseless
        }
        if random.random() < 0.3:
            raft_options |= {"max_append_bytes": 200, "max_inflight_appends": 2, "max_committed_bytes_per_ready": 100}
        if copies:
            size = copies + parameter("spare_nodes", 1 + size % 3 // 2)
            settings["node_gone_after"] = random.choice((0, 20, 600))
        self.cluster = Cluster(
            size, seed, trace=trace, settings=settings, raft_options=raft_options, thorough=thorough,
            rare_flushes=parameter("rare_flushes", random.choice((0.0, 0.0, 0.5))), small_pieces=random.random() < 0.4,
            shards=shards, copies=copies, events=events,
        )  # fmt: skip
        self.cluster.pools_eagerly = parameter("pools_eagerly", Random(f"{seed}/pools").random() < 0.5)
        probed_units = Random(f"{seed}/probes").choice((0, 0, 1, self.cluster.probed_units))
        self.cluster.probed_units = parameter("probed_units", probed_units)
        self.moves: list[
            ReplicaChaos
            | SlotChaos
            | EvictedHashes
            | CanaryKeys
            | CrossSlotWorkload
            | CutoverRaces
            | FullDisks
            | RollingUpgrade
            | Gateways
        ] = []
        self.pairs = FeaturePairs()
        self.cluster.on_pipeline = self.pairs.on_sent
        self.gateways = Gateways(self.cluster, features.gateways)
        if self.cluster.gateways:
            self.moves.append(self.gateways)
        changes_replicas = is_included("replica_counts", is_drawn=Random(f"{seed}/replicas").random() < 0.15)
        if parameter("changes_replicas", changes_replicas):
            self.cluster.replica_counts = Random(f"{seed}/counts").choice(((2, 3, "all"), (3, 5), (1, 2, 3, "all")))
        if copies or self.cluster.replica_counts:
            self.moves.append(ReplicaChaos(self.cluster))
        self.slot_chaos = SlotChaos(self.cluster) if features.migrations else None
        if self.slot_chaos is not None:
            self.moves.append(self.slot_chaos)
        has_migration_workloads = self.cluster.moves_slots and parameter("migration_workloads", drawn=True)
        if has_migration_workloads:
            self.moves.append(EvictedHashes(self.cluster))
        if features.full_disks:
            self.moves.append(FullDisks(self.cluster, lambda: self.chaos))
        self.cluster.invariants.leases_hold = not beyond_drift
        self.cluster.invariants.acknowledged_is_durable = not beyond_disks
        slowdown = draw_slowdown(seed, features, shards)
        pause_ns = parameter("client_pause_ns", random.choice((100, 400, 800)) * MS * slowdown)
        self.clients = Clients(self.cluster, parameter("clients", random.choice((3, 5, 8))), pause_ns)
        self.clients.slowdown = slowdown
        self.streams = [
            Stream(self.clients, number + 1) for number in range(parameter("streams", random.choice((0, 1, 1, 2))))
        ]
        self.clients.others += self.streams
        random = self.cluster.random("chaos")
        self.chaos = Chaos(
            self.cluster, self.clients, random, beyond_drift=beyond_drift, beyond_disks=beyond_disks
        )  # fmt: skip
        self.clients.names_deadlines = self.chaos.checks_time and not self.chaos.all_clocks_may_be_wrong
        if self.chaos.evicts:
            # These workloads assume that their writes are not evicted.
            self.streams.clear()
            self.clients.others.clear()
        elif has_migration_workloads and not beyond_disks and features.cross_slot:
            cross_slot = CrossSlotWorkload(self.clients)
            self.moves.append(cross_slot)
            self.clients.others.append(cross_slot)
        if has_migration_workloads and not (self.chaos.evicts or beyond_disks):
            self.moves += [CanaryKeys(self.clients, self.chaos), CutoverRaces(self.clients, self.chaos)]
        self.expiry = Expiry(self.cluster)
        self.idle_periods = IdlePeriods(self.clients) if features.idle_periods else None
        self.lockstep = LockstepPeriods(self.clients) if features.lockstep else None
        self.pubsub = PubSubWorkload(self.clients) if with_pubsub or features.pubsub else None
        self.keyspace_events = KeyspaceEventWorkload(self.clients)
        self.user_changes = UserChanges(self.clients, self.chaos)
        self.recurring: list[RecurringEvents] = [
            self.user_changes,
            ImageChaos(self.clients, self.chaos),
            LogChaos(self.clients, self.chaos),
            Scrubs(self.clients, self.chaos),
            LostEntriesChaos(self.clients, self.chaos),
            UnauthorizedPeers(self.clients, self.chaos),
            HugeValues(self.clients, self.chaos),
            Operators(self.clients, self.chaos),
            LongScripts(self.clients, self.chaos),
            LaggingReplicas(self.clients, self.chaos),
            PipelineBursts(self.clients, self.chaos, enabled=not (self.chaos.evicts or beyond_disks)),
            NarrowChanges(self.clients, self.chaos, enabled=not beyond_disks),
            FormerReplicas(self.clients, self.chaos, enabled=not beyond_disks),
            LongJobs(self.clients, self.chaos),
            ShardAdmin(self.clients, self.chaos),
            SickNodes(self.clients, self.chaos),
            SilentNodes(self.clients, self.chaos),
        ]
        self.upgrade: RollingUpgrade | None = None
        if features.upgrade and not self.chaos.only_loads:
            self.upgrade = RollingUpgrade(self.cluster, self.chaos)
            self.moves.append(self.upgrade)
        self.transactions: TransactionWorkload | None = None
        if features.transactions and not self.cluster.is_single_shard and self._keeps_guarantees:
            self._add_transactions()
        self.caching = CachingWorkload(self.clients) if features.caching and self._keeps_guarantees else None
        self.workloads: list[ContinuousWorkload] = []
        if features.budgets:
            self._add_budgets()
        if features.redis_8 and self._keeps_guarantees:
            self.workloads.append(FieldWorkload(self.clients, self.expiry if self.chaos.checks_time else None))
            self.workloads.append(CommandBursts(self.clients))
        if features.job_queues and self._keeps_guarantees:
            self.workloads.append(JobQueues(self.clients))
        self.expiry_events: ExpiryEvents | None = None
        if features.expiry_events and self.cluster.moves_slots and self._keeps_guarantees:
            self.expiry_events = ExpiryEvents(self.clients)
            self.workloads.append(self.expiry_events)
        has_search = features.search and self._keeps_guarantees
        if has_search:
            writer = DocumentWriter(self.clients)
            self.workloads += [writer, Searcher(self.clients, writer)]
        self.shared_keys: SharedKeys | None = None
        if features.shared_keys and not (beyond_disks or beyond_drift):
            self.shared_keys = SharedKeys(
                self.clients, transactions=features.transactions, search=has_search, evicts=self.chaos.evicts
            )
            self.clients.others.append(self.shared_keys)
            if self.slot_chaos is not None:
                self.slot_chaos.busy_keys = [each.name for each in self.shared_keys.keys]
        self.clients.others += self.workloads

    @property
    def _keeps_guarantees(self) -> bool:
        return not (self.chaos.evicts or self.beyond_disks or self.beyond_drift)

    def _add_budgets(self) -> None:
        self.cluster.cache_budgets = CacheBudgets(self.clients, self.chaos, spills_keys=self.features.spilled_keys)
        self.recurring.append(ColdRecordChaos(self.clients, self.chaos))
        self.recurring.append(self.cluster.cache_budgets)
        if self._keeps_guarantees:
            self.workloads.append(ValueWorkload(self.clients))
            if parameter("has_crowd", False):
                self.workloads.append(CrowdWorkload(self.clients))

    def _add_transactions(self) -> None:
        self.transactions = TransactionWorkload(self.clients)
        self.clients.others.append(self.transactions)
        self.recurring.append(TransactionChaos(self.clients, self.chaos, self.transactions))

    def _await_replies(self) -> None:
        try:
            self.cluster.run_until(self.clients.idle, SETTLE_NS, "a client is never answered")
        except InvariantError as error:
            pending = self.transactions.unanswered() if self.transactions else []
            raise InvariantError("\n".join([str(error), *pending])) from None

    def go(self, virtual_ns: int) -> None:
        """Run for `virtual_ns`, then let the cluster settle. Raises AssertionError on a violation."""
        self.start()
        self.cluster.run(virtual_ns)
        self.end_faults()
        self.verify()

    def start(self) -> None:
        """Start the machines, the workloads and the faults."""
        self.cluster.start()
        if self.clients.clients:
            self.clients.start()
        for stream in self.streams:
            stream.start()
        if self.pubsub is not None:
            self.pubsub.start()
            if not self.beyond_disks:  # otherwise applied entries can be lost
                self.keyspace_events.start()
        if self.idle_periods is not None:
            self.idle_periods.start()
        if self.lockstep is not None:
            self.lockstep.start()
        if self.transactions is not None:
            self.transactions.start()
        for workload in self.workloads:
            workload.start()
        if self.shared_keys is not None:
            self.shared_keys.start()
        if self.caching is not None:
            self.caching.start()
        for recurring in self.recurring:
            recurring.start()
        self.chaos.start()
        for moves in self.moves:
            moves.start()

    def end_faults(self) -> None:
        """Heal all faults, and run until the machines are up."""
        cluster, chaos = self.cluster, self.chaos
        chaos.stop()
        cluster.run_until(lambda: chaos.copied is None, MAX_COPY_NS, "a node and its clone both keep running")
        for moves in self.moves:
            moves.stop()
        cluster.clear_faults()
        cluster.run(10 * SECOND)
        cluster.run_until(
            lambda: all(machine.node.shutdown_requested is None for machine in cluster.up()), SETTLE_NS,
            "a requested shutdown does not finish",
        )  # fmt: skip
        cluster.clear_faults()

    def verify(self) -> None:
        """Stop the workloads, let the cluster settle, and make the final checks."""
        cluster, clients, chaos = self.cluster, self.clients, self.chaos
        if self.beyond_disks:
            clients.stop()
            cluster.run(2 * FAULT_FREE_NS)
            cluster.invariants.agree()
            return
        answers = clients.answers
        cluster.run_until(lambda: clients.answers > answers, SETTLE_NS, "no client gets a reply")
        if self.pubsub is not None:
            since_ns = cluster.events.now_ns
            cluster.run_until(
                lambda: self.pubsub is None or self.pubsub.reaches_all(since_ns), SETTLE_NS,
                "published messages do not reach other nodes",
            )  # fmt: skip
        clients.stop()
        self._await_replies()
        if chaos.evicts:
            cluster.run_until(cluster.has_evicted, SETTLE_NS, "a leader keeps more keys than maxmemory allows")
            for machine in cluster.up():  # migrations stall if memory is full and nothing is evictable
                SingleRequest(cluster, machine, ("CONFIG", "SET", "maxmemory", 0))
        cluster.settle(SETTLE_NS)
        if self.upgrade is not None:
            cluster.run_until(self.upgrade.is_complete, SETTLE_NS, "the feature level does not rise after an upgrade")
        if cluster.gateways:
            cluster.run_until(self.gateways.have_converged, SETTLE_NS, "the gateways and the members do not converge")
        self.user_changes.verify(SETTLE_NS)
        cluster.run_until(cluster.expiry_is_done, SETTLE_NS, "a leader keeps expired keys")
        if self.expiry_events is not None:
            self.expiry_events.verify()
        cluster.run_until(cluster.takes_writes, SETTLE_NS, "writes are refused although all disks have free space")
        if chaos.checks_time and chaos.wrong_clocks:
            cluster.run_until(chaos.leaders_have_accurate_clocks, SETTLE_NS, "a node whose wall clock is wrong leads")
        cluster.run_until(cluster.invariants.nobody_waits, SETTLE_NS, "a wait outlives its client")
        cluster.run_until(
            lambda: not any(machine.log_store.has_gap() for machine in cluster.up()), SETTLE_NS,
            "a log gap caused by corruption is not repaired",
        )  # fmt: skip
        if cluster.cache_budgets is not None:
            cluster.run_until(cluster.fits_budgets, SETTLE_NS, "a value cache stays over its budget, or miscounts")
        if chaos.evicts:
            return
        violations = clients.violations(reads_count=not self.beyond_drift)
        if not violations and chaos.checks_time:
            faults = self.expiry.violations(clients.history)
            if self.clients.names_deadlines and (fault := self.expiry.clock_fault()):
                faults.append(fault)
            if faults:
                raise AssertionError("a key expired at the wrong time\n" + "\n".join(faults))
        if violations:
            raise AssertionError("a history is not linearizable\n" + "\n".join(each.show() for each in violations))


def run(
    seed: int,
    virtual_seconds: float,
    *,
    trace: Trace | None = None,
    beyond_drift: bool = False,
    beyond_disks: bool = False,
    thorough: bool = False,
    shards: int = 1,
    copies: int = 0,
) -> Outcome:
    """Run one seed. `shards=0` and `copies=-1` draw those values from the seed; `copies=0` replicates to all nodes."""
    shards = shards or draw_shards(seed)
    if copies < 0:
        copies = draw_copies(seed)
    with quiet_process(), search_sizes(seed):
        return _run(seed, virtual_seconds, trace, beyond_drift, beyond_disks, thorough, shards, copies)


def has_no_leases(seed: int) -> bool:
    """Whether a seed sets `max-clock-drift` high enough to disable leases."""
    return draws_scenarios() and Random(f"{seed}/leaseless").random() < LEASELESS_SHARE


@contextmanager
def quiet_process() -> Iterator[None]:
    """Silence logging and collect garbage rarely, since reference counting frees nearly everything."""
    logger = logging.getLogger("redraft")
    level, thresholds = logger.level, gc.get_threshold()
    logger.setLevel(logging.CRITICAL)
    gc.collect()
    gc.set_threshold(200_000, 20, 100)
    try:
        yield
    finally:
        logger.setLevel(level)
        gc.set_threshold(*thresholds)


def _run(
    seed: int,
    virtual_seconds: float,
    trace: Trace | None,
    beyond_drift: bool,
    beyond_disks: bool,
    thorough: bool,
    shards: int,
    copies: int,
) -> Outcome:
    began = time.process_time()
    kinds: dict[str, Any] = {"beyond_drift": beyond_drift, "beyond_disks": beyond_disks, "thorough": thorough}
    one = Run(seed, trace=trace, shards=shards, copies=copies, **kinds)
    violation = violation_of(one.cluster, lambda: one.go(int(virtual_seconds * SECOND)))
    return outcome_of(one, violation, time.process_time() - began)


def outcome_of(one: Run, violation: str, cpu_seconds: float) -> Outcome:
    """The outcome of a finished run."""
    outcome, history = Outcome.of(one.cluster, violation, cpu_seconds), one.clients.history
    for recurring in one.recurring:
        if isinstance(recurring, TransactionChaos):
            outcome.transactions.update({f"faults at {step}": count for step, count in recurring.hits.items()})
    return outcome._replace(
        operations=len(history) + one.clients.multi_key_operations,
        unknown=sum(each.return_ns == 1 << 62 for each in history),
        faults=one.chaos.injected,
        errors=dict(one.clients.errors),
        undecided=one.clients.undecided,
        pairs=dict(one.pairs.counts),
        moves=one.slot_chaos.counts() if one.slot_chaos else {},
    )


def violation_of(cluster: Cluster, play: Callable[[], None]) -> str:
    """Run a cluster, check restores of its logs, and describe the first violation; empty if there is none."""
    try:
        play()
        check_restores(cluster.invariants.transactions.steps, cluster.random("restores"))
    except Exception as error:  # noqa: BLE001 - whatever it is, it is what the run has found
        violation = f"{type(error).__name__}: {error}\n{cluster.describe()}\n{traceback.format_exc()}"
        if cluster.trace is not None:
            cluster.trace.note_event(None, violation.splitlines()[0])
        return violation
    return ""
