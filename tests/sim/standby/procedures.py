"""An operator who sets up the standby, and then performs one procedure of docs/reference/standby.md after another.

Faults continue meanwhile. If a step takes long they are suspended, and it must then finish.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.commands.hash_arguments import MAX_DEADLINE_MS
from redraft.features.standby.follower.requests import NOT_THE_SOURCE
from redraft.features.standby.stream import reader
from redraft.features.standby.stream.messages import Describe
from redraft.features.standby.stream.reader import ROUND_BYTES
from redraft.keyspace.replication import Role, encode
from sim.checkers.invariants import InvariantError, require
from sim.machines.events import MS, SECOND
from sim.runs.cluster import Cluster
from sim.runs.profiles import parameter
from sim.standby.accounts import PREFIX, Accounts
from sim.standby.follower import Follower
from sim.standby.gateway_clients import GatewayClients
from sim.standby.links import BLACK_HOLE, REFUSE, Links
from sim.standby.region import Contents, Region
from sim.standby.silence import Silences
from sim.standby.workload import FIRST_CLIENT, Workload
from sim.workloads.scripted_client import Script, ScriptedClient
from support.processes import ReplyError

POLL_NS, PATIENCE_NS, RECOVERY_NS = 500 * MS, 20 * SECOND, 120 * SECOND
OPERATOR_HOST = 99
"""No fault breaks its connections, so no command is still running when it sends the next."""
WITH_FIXED_ROLES = ("outage", "compare", "silence")
WITH_ROLE_CHANGES = (*WITH_FIXED_ROLES, "switch_over", "switch_over", "switch_over", "promote")


class Operator:
    """Its procedures raise InvariantError."""

    def __init__(
        self,
        first: Region,
        links: Links,
        workload: Workload,
        accounts: Accounts,
        follower: Follower | None,
        gateway: GatewayClients | None,
        counts: Counter[str],
    ) -> None:
        self._primary, self._links, self._workload, self._accounts = first, links, workload, accounts
        self._follower, self._gateway, self._counts = follower, gateway, counts
        self._events, self._random = first.cluster.events, first.cluster.random("procedures")
        self.client = ScriptedClient(first.cluster, FIRST_CLIENT, lambda _: setattr(self, "is_busy", False))
        self.client.host = OPERATOR_HOST
        self._silences = Silences(first, links, self.client, counts)
        self.is_busy = self.is_stopped = False
        self.allows_two_primaries = True

    def begin(self, script: Script) -> None:
        """Run `work` or `verify`."""
        self.is_busy = True
        self.client.run(script)

    def work(self, procedures: tuple[str, ...]) -> Script:
        """Set up the standby, and perform random procedures until it `is_stopped`."""
        yield self._random.randint(SECOND, 6 * SECOND)
        yield from self._follow()
        self._workload.regions.append(self._primary.other)
        if self._gateway is not None:
            self._gateway.start(self._primary)
        yield from self._write_through_gateway()
        while True:
            for _ in range(self._random.randint(0, 2 * parameter("procedure_interval_ns", 15 * SECOND)) // POLL_NS + 1):
                yield POLL_NS
                if self.is_stopped:
                    return
            name = self._random.choice(parameter("procedures", procedures))
            self._primary.cluster.note_event(None, f"OPERATOR {name}; the primary is {self._primary.name}")
            yield from getattr(self, f"_{name}")()

    def verify(self) -> Script:
        """Once all writes have ended, the copies must become equal and have every acknowledged write."""
        yield from self._catch_up()
        yield from self._await(partial(self._difference, b""))
        for region in (self._primary, self._primary.other):
            state = yield from self._read(region)
            self._accounts.require_acknowledged(region.name, state, region.other, self._events.now_ns)

    # Steps.

    def _retry(self, attempt: Callable[[], Script]) -> Script:
        """Repeat an attempt while it returns a ReplyError, and return its result."""
        calm_ns, calmed = self._events.now_ns + PATIENCE_NS, list[Cluster]()
        while isinstance(result := (yield from attempt()), ReplyError):
            if self._events.now_ns > calm_ns + RECOVERY_NS:
                raise InvariantError(f"long after the last fault: {result}")
            for run in (self._primary.run, self._primary.other.run) if self._events.now_ns > calm_ns else ():
                if not run.cluster.is_calm and run.chaos.copied is None:
                    run.cluster.is_calm = self._links.is_calm = True
                    calmed.append(run.cluster)
                    run.chaos.heal()
                    self._links.heal()
                elif run.cluster in calmed:
                    run.chaos.heal()  # a shutdown may have ended since
                if run.upgrade is not None:
                    run.upgrade.stop()
            position = self._primary.other.state.position
            yield POLL_NS
            if self._events.now_ns > calm_ns + RECOVERY_NS // 4 and self._primary.other.state.position != position:
                reader.ROUND_BYTES = ROUND_BYTES  # it advances, but one record per round trip can be too slow
        for cluster in calmed:
            cluster.is_calm, self._links.is_calm = False, self.is_stopped
        return result

    def _await(self, problem: Callable[[], str]) -> Script:
        def attempt() -> Script:
            yield 0
            return ReplyError(text) if (text := problem()) else None

        yield from self._retry(attempt)

    def _call(self, region: Region, *words: object) -> Script:
        if not self._workload.connect(self.client, region):
            return ReplyError(f"{region.name} has no node")
        return (yield [("REDRAFT", *words)])[0]

    def _insist(self, region: Region, *words: object) -> Script:
        return self._retry(partial(self._call, region, *words))

    def _fence(self, region: Region) -> Script:
        reply = yield from self._call(region, "STANDBY", "FENCE")
        return None if str(reply) == NOT_THE_SOURCE else reply

    def _read(self, region: Region) -> Script:
        def attempt() -> Script:
            state = yield from self._workload.maybe_read(self.client, region)
            return state or ReplyError(f"{region.name} serves no reads")

        return self._retry(attempt)

    def _addresses(self, region: Region) -> str:
        machines = region.cluster.serving() or [*region.cluster.machines.values()]
        return ",".join(each.address for each in self._random.sample(machines, self._random.randint(1, len(machines))))

    def _follow(self, *options: str) -> Script:
        standby = self._primary.other

        def attempt() -> Script:
            nonlocal options
            reply = yield from self._call(standby, "STANDBY", "FOLLOW", self._addresses(self._primary), *options)
            options = ("DISCARD",) if "DISCARD" in str(reply) else options  # some faults write keys
            return reply

        yield from self._retry(attempt)
        yield from self._await(lambda: "a shard of the standby stays writable" if standby.writable else "")
        self.allows_two_primaries = False

    def _catch_up(self) -> Script:
        standby, now_ns = self._primary.other, self._events.now_ns

        def attempt() -> Script:
            if standby.state.position is None or standby.state.needs_copy:
                return ReplyError("the standby gets no full copy")
            state = yield from self._workload.maybe_read(self.client, standby)
            if state is None or self._accounts.missing(state, self._primary, now_ns):
                yield 2 * POLL_NS
                return ReplyError("the standby does not catch up")
            return None

        return self._retry(attempt)

    def _write_through_gateway(self) -> Script:
        if self._gateway is not None:
            yield from self._retry(partial(self._gateway.write_at, self._primary, self.client))

    def _burst(self) -> None:
        self._workload.burst()
        if self._gateway is not None:
            self._gateway.burst()

    def _difference(self, prefix: bytes) -> str:
        source, copy = self._primary.maybe_contents(), self._primary.other.maybe_contents()
        if source is None or copy is None:
            return "a shard has no leader"
        if found := _differing(source, copy, prefix):
            return f"the standby differs from its source: {found}"
        keys = {name: value for name, value in source.items() if name[0].isdigit()}
        if self._follower is None:
            return ""
        if found := _differing(_as_in_redis(keys), _as_in_redis(self._follower.contents()), prefix):
            return f"the follower of {self._follower.region.name} differs from the source: {found}"
        return ""

    # Procedures.

    def _compare(self) -> Script:
        """Compare the workload's keys, since a later full copy would hide a difference."""
        self._workload.is_paused = True
        yield from self._await(partial(self._difference, PREFIX.encode()))
        self._workload.is_paused = self.is_stopped
        self._counts["comparisons"] += 1

    def _outage(self) -> Script:
        """Separate the clusters for longer than the source keeps effects for a follower that was connected."""
        yield from self._compare()
        lasts_ns = self._random.randint(25, 60) * SECOND
        self._links.inject(self._random.choice((REFUSE, BLACK_HOLE)), lasts_ns)
        yield lasts_ns
        self._counts["outages"] += 1

    def _silence(self) -> Script:
        yield from self._catch_up()
        yield from self._silences.check(self._primary)

    def _switch_over(self) -> Script:
        old, new, timeout_ms = self._primary, self._primary.other, self._random.choice((150, 600, 3000, 30_000))
        self._burst()
        reply = yield from self._call(old, "STANDBY", "SWITCHOVER", self._addresses(new), "TIMEOUT", timeout_ms)
        yield from self._insist(old, "STREAM", encode(Describe()))  # waits for an unknown outcome
        yield from self._await(lambda: "a switchover does not end" if old.state.peer and new.state.peer else "")
        self._primary = new if new.state.role is Role.PRIMARY else old
        require(self._primary.state.role is Role.PRIMARY, "a switchover leaves no primary")
        state = yield from self._read(self._primary)
        self._accounts.require_acknowledged("the new primary", state, self._primary.other, self._events.now_ns)
        self._counts["switchovers"] += self._primary is new
        self._counts["switchover timeouts"] += self._primary is old and reply == b"OK"
        yield from self._write_through_gateway()

    def _promote(self) -> Script:
        """Promote the standby while its source is down, unreachable or healthy. Then make that the standby."""
        old, new, random = self._primary, self._primary.other, self._random
        self._burst()
        yield random.randint(0, 500 * MS)
        if random.random() < 0.6:
            self._links.inject(random.choice((REFUSE, BLACK_HOLE)), 8 * SECOND)
        if random.random() < 0.5 and not (self.is_stopped or old.cluster.is_calm or old.run.chaos.copied):
            for machine in old.cluster.up():
                old.run.chaos.crash_for(machine, 20 * SECOND)
        self.allows_two_primaries, self._primary = True, new
        if self._gateway is not None:
            self._gateway.on_replaced(old)
        complete_ms = yield from self._insist(new, "STANDBY", "PROMOTE")
        promoted = yield from self._read(new)
        self._accounts.require_complete(new, promoted, complete_ms)
        self._burst()
        yield random.randint(0, 15 * SECOND)
        yield from self._retry(partial(self._fence, old))
        later = yield from self._read(new)
        for write in self._accounts.writes:
            if write.region is old and write.number not in promoted.numbers and not write.is_discarded:
                require(write.number not in later.numbers, f"{new.name} has applied {write} after its promotion")
                write.is_discarded = True
                self._counts["discarded writes"] += bool(write.places)
        yield from self._follow("DISCARD")
        yield from self._catch_up()
        self._counts["promotions"] += 1
        yield from self._write_through_gateway()


def _differing(source: Contents, copy: Contents, prefix: bytes) -> list[Any]:
    names = sorted(name for name in source.keys() | copy.keys() if name[1].startswith(prefix))
    return [(name, source.get(name), copy.get(name)) for name in names if source.get(name) != copy.get(name)][:3]


def _as_in_redis(contents: Contents) -> Contents:
    """The contents with the deadlines of hash fields capped for Redis's formats (docs/reference/migrating.md)."""

    def capped(member: Any) -> Any:
        match member:
            case (bytes() as value, int() as deadline_ms):
                return value, min(deadline_ms, MAX_DEADLINE_MS)
        return member

    return {
        name: (
            {field: capped(member) for field, member in value.items()} if isinstance(value, dict) else value,
            deadline,
        )
        for name, (value, deadline) in contents.items()
    }
