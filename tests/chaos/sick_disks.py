"""Lasting faults of one node's disk, during which the other nodes must stay available.

The disk hangs or is slow, and the sick node is sent cross-shard scripts. Every request to a healthy member or gateway
must get a reply. Once `node-stall-timeout` and `MARGIN_SECONDS` have passed, that reply must not be an error.
Among three or more members, a slow node must be named and lead no replicated shard within `SLOW_FAILOVER_SECONDS`.
"""

from __future__ import annotations

import random
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, suppress
from typing import Any

import hiredis

from chaos.availability import complaint, increment_all, use_unchanged
from chaos.load import EXPIRING, Load
from chaos.nodes import Nodes
from redraft.testing import wait_until
from support.processes import Connection

HUNG = "HANG"
SLOW = "200000"
NETWORK_VOLUME = "12000"
"""A node fsyncs such a disk in a thread, so its event loop outlives a hang. With a fast disk, the loop hangs too."""
NETWORK_VOLUME_SHARE = 0.8
WARM_UP_WRITES = 60
"""Enough fsyncs for a node to notice their duration."""
MARGIN_SECONDS = 8.0
"""Two elections at the longest timeout that `chaos.settings` chooses."""
SLOW_FAILOVER_SECONDS, RECOVERY_SECONDS = 30.0, 300.0
QUIESCE_SECONDS = 10.0
FIRST_WRITE_SECONDS = 0.1
POLL_SECONDS = 0.5
SHOWN = 4
"""Complaints reported for one fault."""


class SickDisks:
    """Injects these faults. Violations are collected in `findings`."""

    def __init__(self, nodes: Nodes, load: Load, random_: random.Random, findings: list[str]) -> None:
        self._nodes = nodes
        self._load = load
        self._random = random_
        self._findings = findings

    def inject(self, state: str, *, leads: bool, is_idle: bool) -> str:
        """Give the disk of a node that leads all its shards, or none, the `state` HUNG or SLOW, and run the checks.

        If `is_idle`, the load pauses and the shards quiesce first. The caller restores the disk. Raises TimeoutError.
        """
        nodes = self._nodes
        nodes.shards.wait_until_no_slots_move()
        counters = nodes.shards.key_in_each("probe")
        sick = self._random.choice([node for node in nodes.ids if counters.keys() & nodes.shards.applied(node)])
        held = [counters[shard] for shard in sorted(nodes.shards.applied(sick)) if shard in counters]
        healthy = [node for node in nodes.serving if node != sick]
        nodes.shards.choose_leaders(sick, leads=leads)
        if is_network_volume := self._random.random() < NETWORK_VOLUME_SHARE:
            nodes.set_fsync(sick, NETWORK_VOLUME)
            for _ in range(WARM_UP_WRITES):
                nodes.ask(sick, "INCR", held[0])
        with ExitStack() as stack:
            stack.enter_context(self._load.expecting_answers(healthy))
            if is_idle:
                stack.enter_context(self._load.paused())
                self._wait_until_idle(sick)
            what = (
                f"node {sick} ({'network' if is_network_volume else 'local'} disk, holds "
                f"{[*nodes.shards.applied(sick)]}, leads {nodes.shards.led(sick)}, {nodes.shards.awake(sick)} awake)"
            )
            # Requests would wake the shards of an idle leader, so one gets none before the deadline.
            used = held[: max(1, len(held) - 1)] if is_idle and leads else held
            remote = [key for key in counters.values() if key not in held]
            began = time.monotonic()
            complaints = self._sicken(sick, state, [used, used[:1] + remote[:1]], counters, healthy)
            if state == SLOW and len(nodes.ids) > 2 and self._knows_slow_nodes(healthy[0]):
                complaints += self._await_failover(sick, healthy[0], began + SLOW_FAILOVER_SECONDS)
        if complaints:
            leaders = {shard["id"]: shard["leader-id"] for shard in nodes.shards.reported(healthy[0])}
            heading = f"the {'hung' if state == HUNG else 'slow'} disk of {what} harms others; leaders: {leaders}"
            self._findings.append("\n  ".join([heading, *complaints[:SHOWN]]))
        nodes.set_fsync(sick, "0")
        wait_until(lambda: not self._is_named_slow(sick, sick), f"node {sick} still counts as slow", RECOVERY_SECONDS)
        nodes.shards.unpin_leaders()
        return what

    def _members(self, node: int) -> list[dict[bytes, Any]]:
        reply = self._nodes.ask(node, "REDRAFT", "MEMBERS")
        return [dict(zip(row[::2], row[1::2], strict=True)) for row in reply] if isinstance(reply, list) else []

    def _knows_slow_nodes(self, node: int) -> bool:
        """False for an earlier release."""
        return all(b"slow" in row for row in self._members(node))

    def _is_named_slow(self, sick: int, witness: int) -> bool:
        return any(row[b"id"] == self._nodes.id_of(sick) and row.get(b"slow") for row in self._members(witness))

    def _await_failover(self, sick: int, witness: int, deadline: float) -> list[str]:
        nodes, number = self._nodes, self._nodes.id_of(sick)

        def has_failed_over() -> bool:
            leaders = [each["leader-id"] for each in nodes.shards.reported(witness) if len(each["replicas"]) > 1]
            return number not in leaders and self._is_named_slow(sick, witness)

        try:
            wait_until(has_failed_over, "it still leads, or is not named as slow", max(1, deadline - time.monotonic()))
        except TimeoutError as error:
            return [str(error)]
        return []

    def _wait_until_idle(self, node: int) -> None:
        """Wait for the shards to quiesce, except the first, which takes much longer."""
        self._load.forget_lives()
        keys = self._nodes.ask(node, "KEYS", f"{EXPIRING}:*")
        if keys and isinstance(keys, list):  # they would keep their shards awake
            self._nodes.ask(node, "DEL", *keys)
        with suppress(TimeoutError):
            wait_until(lambda: self._nodes.shards.awake(node) <= 1, "shards are awake", QUIESCE_SECONDS)

    def _sicken(
        self, sick: int, state: str, scripts: list[list[str]], counters: dict[int, str], healthy: list[int]
    ) -> list[str]:
        """Start the fault, and return the complaints. `scripts` has the keys of each script for the sick node. They are
        used until the deadline, and then all keys are."""
        nodes = self._nodes
        host, port = nodes.places[sick]
        used = {key for keys in scripts for key in keys}
        replicas = {node: nodes.shards.applied(node) for node in healthy}
        deadline = (began := time.monotonic()) + nodes.stall_seconds(sick) + MARGIN_SECONDS

        def use_everywhere(shard: int) -> str | None:
            # A request at a replica wakes it, and so would hide that it had not replaced its leader.
            for node in sorted(healthy, key=lambda each: (each not in nodes.gateways, shard in replicas[each])):
                if found := self._first_complaint(node, [["INCR", counters[shard]]], [["GET", counters[shard]]]):
                    return f"shard {shard}: {found}"
            return None

        def use_all(node: int) -> str | None:
            keys, others = [*counters.values()], self._load.keys_used_since(began - POLL_SECONDS)
            return self._first_complaint(node, [increment_all(keys)], [["MGET", *keys]], use_unchanged(others))

        nodes.set_fsync(sick, state)
        with ExitStack() as connections, ThreadPoolExecutor((len(healthy) + 1) * (len(counters) + 1)) as pool:
            # This write reaches the sick disk, and leaves its replica behind the others.
            first = pool.submit(complaint, nodes, healthy[0], [["INCR", scripts[0][0]]], may_fail=True)
            wait([first], FIRST_WRITE_SECONDS)
            for keys in scripts:
                connection = connections.enter_context(closing(Connection(port, host)))
                connection.send(hiredis.pack_command(tuple(increment_all(keys))))
            time.sleep(POLL_SECONDS)
            early = [pool.submit(self._poll, node, key, deadline) for node in healthy for key in sorted(used)]
            time.sleep(max(0.0, deadline - time.monotonic()))
            late = [*filter(None, pool.map(use_everywhere, counters))] or [*filter(None, pool.map(use_all, healthy))]
            return [*late, *filter(None, (each.result() for each in [first, *early]))]

    def _poll(self, node: int, counter: str, deadline: float) -> str | None:
        while time.monotonic() < deadline:
            for command in ("GET", "INCR"):
                if found := complaint(self._nodes, node, [[command, counter]], may_fail=True):
                    return found
            time.sleep(POLL_SECONDS)
        return None

    def _first_complaint(self, node: int, *pipelines: list[list[str]]) -> str | None:
        return next(filter(None, (complaint(self._nodes, node, each) for each in pipelines if each)), None)
