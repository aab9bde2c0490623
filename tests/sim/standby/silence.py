"""Pauses one node of either cluster, while no other fault is active, and checks that the stream soon continues.

Elections take a random time, so only the time in which both clusters are available counts as a stall.
"""

from __future__ import annotations

from collections import Counter
from itertools import count

from sim.checkers.invariants import require
from sim.faults.full_disks import free_disks
from sim.machines.events import MS, SECOND
from sim.standby.accounts import PREFIX
from sim.standby.links import Links
from sim.standby.region import Region
from sim.workloads.scripted_client import Script, ScriptedClient

POLL_NS, SILENCE_NS = 250 * MS, 20 * SECOND
STALL_ELECTION_TIMEOUTS, STALL_SLACK_NS = 3, 4 * SECOND
"""The longest stall. The slack covers a login over the slowest link, and the slowest simulated disks and ticks."""
MARKER = f"{PREFIX}marker"
"""The key whose arrival at the standby is awaited."""


def _is_available(region: Region) -> bool:
    """Whether all shards have a ready leader, and none migrates."""
    for group in region.cluster.groups[1:]:
        leader = region.cluster.leader(group)
        if leader is None or not leader.running or leader.node.loading:
            return False
        if not leader.shard_ctx(group).is_ready_leader or leader.node.config.metadata.moves:
            return False
    return True


class Silences:
    """Its script raises InvariantError."""

    def __init__(self, first: Region, links: Links, client: ScriptedClient, counts: Counter[str]) -> None:
        self._links, self._client, self._counts = links, client, counts
        self._events, self._random = first.cluster.events, first.cluster.random("silences")
        self._markers = count()

    def check(self, source: Region) -> Script:
        """Silence a node, unless no cluster can spare one or another check needs a calm cluster."""
        regions = source, source.other
        large = [region for region in regions if len(region.cluster.members()) >= 3]
        if self._links.is_calm or not large:
            return
        if any(region.cluster.is_calm or region.run.chaos.copied or region.run.upgrade for region in regions):
            return
        self._links.is_calm = True
        self._links.heal()
        for region in regions:
            region.cluster.is_calm = True
            region.run.chaos.heal()
            free_disks(region.cluster)
        if (yield from self._maybe_stall_ns(source)) is not None:  # the earlier faults have no effect any more
            yield from self._silence(source, self._random.choice(large))
        for region in regions:
            region.cluster.is_calm = False
        self._links.is_calm = source.run.chaos.stopped

    def _silence(self, source: Region, region: Region) -> Script:
        machine = self._random.choice(region.cluster.up())
        machines = source.cluster.up() + source.other.cluster.up()
        timeout_ms = max(running.node.settings.election_timeout for running in machines)
        limit_ns = STALL_ELECTION_TIMEOUTS * timeout_ms * MS + STALL_SLACK_NS
        region.cluster.note_event(machine, "CHAOS silence")
        region.run.chaos.pause_for(machine, 0, SILENCE_NS)
        for _ in range(2):
            stall_ns = yield from self._maybe_stall_ns(source)
            if stall_ns is not None:
                silent = f"m{machine.number} of {region.name} is silent"
                require(stall_ns <= limit_ns, f"the stream stalls for {stall_ns // MS} ms while {silent}")
                self._counts["writes beside a silent node"] += machine.paused
        region.run.chaos.heal()

    def _maybe_stall_ns(self, source: Region) -> Script:
        """Write to the source, and return the longest stall until the standby has that. None if the write fails, if
        the standby needs a full copy, or if it is still advancing or unavailable after `SILENCE_NS`."""
        standby, marker = source.other, b"%d" % next(self._markers)
        yield POLL_NS
        if not (running := [machine for machine in source.cluster.up() if machine.running]):
            return None
        self._client.connect(self._random.choice(running))
        if (yield [("SET", MARKER, marker)])[0] != b"OK":
            return None
        began_ns = advanced_ns = self._events.now_ns
        version, longest_ns = standby.state.version, 0
        while self._events.now_ns < began_ns + SILENCE_NS:
            yield POLL_NS
            if standby.state.needs_copy:
                return None
            if standby.state.version != version or not (_is_available(source) and _is_available(standby)):
                version, advanced_ns = standby.state.version, self._events.now_ns
            longest_ns = max(longest_ns, self._events.now_ns - advanced_ns)
            copied = (standby.maybe_contents() or {}).get((b"0", MARKER.encode()))
            if copied is not None and copied == (source.maybe_contents() or {}).get((b"0", MARKER.encode())):
                return longest_ns
        return longest_ns if longest_ns > SILENCE_NS // 2 else None
