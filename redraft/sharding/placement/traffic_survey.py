"""Collects a sample of the cluster's requests for a leader that considers splitting a shard.

Only a client's own node or gateway sees how it sends its calls, since forwarding combines those of many clients. Each
describes the requests that it samples anyway (`stats.request_sampler`). The node that runs a script adds the keys that
it really accesses. All this happens only while some leader keeps asking.

That sample would miss a quiet queue beside busy sessions. So of the requests that it skips, the first few of each kind
are added, if they can have several keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import chain, islice
from zlib import crc32

from redraft.cluster.slot_groups import MAX_SAMPLED_KEYS, SampledKey, SampledRequest, Unit, thinned
from redraft.commands.command import Command, Kind
from redraft.commands.traits import EXECUTES_QUEUE
from redraft.common.key_prefix import key_prefix
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.node.connections import NodeConnections
from redraft.node.sessions.session import Session
from redraft.node.shard_context import ShardContext
from redraft.node.stats.script_keys import ScriptKeySample
from redraft.node.transport.queries import QueryKind

MAX_INSPECTED = 32
"""The calls of a request that are examined."""
MAX_WAITERS = 1000
MAX_REQUESTS, MIN_REQUESTS_PER_NODE = 1000, 20
"""The size of one check's sample. Planning from six takes the leader about a tenth of a second, in several steps."""
SKIPPED_PER_PREFIX, MAX_PREFIXES_PER_COMMAND, MAX_SKIPPED = 4, 32, 1000
"""Limit the skipped requests that a node adds between two checks."""
IDLE_CHECKS = 3
"""Sampling for a leader ends after this many checks without its query."""

TRAFFIC = QueryKind("sampled-requests", int, list[SampledRequest])
"""Returns at most about this many of the requests that were sampled since the sender last asked."""


def _sampled_keys(keys: Iterable[bytes]) -> list[SampledKey]:
    return [*map(SampledKey.of, islice(dict.fromkeys(keys), MAX_SAMPLED_KEYS))]


def blocked_requests(shard_ctx: ShardContext) -> list[SampledRequest]:
    """The commands that are blocked on several keys of a shard. An idle worker may send no request for a long time."""
    waiters = islice(shard_ctx.shard.keyspace.waiters.by_token.values(), MAX_WAITERS)
    awaited = dict.fromkeys(tuple(waiter.keys) for waiter in waiters if len(waiter.keys) > 1)
    return [SampledRequest(_sampled_keys(keys), Unit.COMMAND, 1) for keys in awaited]


class TrafficSurvey:
    """Asks all nodes and gateways for their samples, and answers that question."""

    def __init__(self, node: NodeConnections[ShardContext]) -> None:
        self._node = node
        self._recorder = node.stats.recorder
        self._requests: dict[NodeId, list[SampledRequest]] = {}
        """For each leader that asks, the requests since its last query."""
        self._idle_checks: dict[NodeId, int] = {}
        self._skipped: dict[tuple[int, bool], Counter[str]] = {}
        """The skipped requests that were added since the last check: by command or script and whether it came with
        other calls, and then by key prefix."""
        self._skipped_count = 0
        node.network.queries.serve(TRAFFIC, self._report)

    def ask(self, on_done: Callable[[list[SampledRequest]], object]) -> None:
        """Pass the requests that were sampled since the last call to `on_done`. The first call starts the sampling."""
        node = self._node
        everyone = [*node.config.metadata.nodes, *node.peers.gateways()]
        limit = max(MIN_REQUESTS_PER_NODE, MAX_REQUESTS // max(1, len(everyone)))
        node.network.queries.ask(TRAFFIC, limit, everyone, lambda answers: on_done([*chain(*answers.values())]))

    def expire(self) -> None:
        """Stop sampling for the leaders that no longer ask. Call this at every check."""
        self._idle_checks = {asker: count + 1 for asker, count in self._idle_checks.items() if count < IDLE_CHECKS}
        self._requests = {asker: self._requests[asker] for asker in self._idle_checks}
        self._skipped = {}
        self._skipped_count = 0
        if not self._requests:
            self._node.stats.requests.sample_listeners.pop(self, None)
            self._node.stats.requests.on_skipped = None
            self._recorder.script_keys = None

    def _report(self, sender: NodeId, limit: int) -> list[SampledRequest]:
        node = self._node
        node.stats.requests.sample_listeners[self] = self._on_sample
        node.stats.requests.on_skipped = self._on_skipped
        if self._recorder.script_keys is None:
            self._recorder.script_keys = ScriptKeySample(node.run_id, node.clock)
        scripts = [
            SampledRequest(_sampled_keys(script.keys), Unit.TRANSACTION, script.weight * script.calls)
            for script in self._recorder.script_keys.take()
            if script.keys
        ]
        for requests in self._requests.values():
            requests += scripts
        found = self._requests.get(sender, [])
        self._requests[sender] = []
        self._idle_checks[sender] = 0
        return thinned(found, limit)

    def _on_skipped(self, session: Session, commands: list[list[bytes]]) -> None:
        """Add a request that the sampler has skipped, unless enough of its kind have been added. Nearly every request
        of a busy node comes here, so its kind is judged by only one of its calls."""
        if not (commands and session.authenticated) or self._skipped_count >= MAX_SKIPPED:
            return
        if session.multi and not self._calls(session, commands[:MAX_INSPECTED]):  # it is still being queued
            return
        has_several_calls = len(commands) > 1 or bool(session.multi)
        argv = session.multi[0][1] if session.multi else commands[len(commands) // 2]
        if len(argv) < 3 and not has_several_calls:
            return
        command = self._node.table.maybe_called(argv)
        if command is None or not command.accepts(len(argv)):
            return
        keys = _keys_of((command, argv))
        if len(keys) < 2 and not has_several_calls:
            return
        checksum = crc32(argv[1] if command.runs_script else argv[0])  # a script's source may be large
        added = self._skipped.setdefault((checksum, has_several_calls), Counter())
        prefix = key_prefix(keys[0] if keys else b"")
        if added[prefix] < SKIPPED_PER_PREFIX and (prefix in added or len(added) < MAX_PREFIXES_PER_COMMAND):
            added[prefix] += 1
            self._skipped_count += 1
            self._on_sample(session, commands, 1)

    def _on_sample(self, session: Session, commands: list[list[bytes]], weight: int) -> None:
        calls = self._calls(session, commands[:MAX_INSPECTED]) if session.authenticated else []
        if not (keys := _sampled_keys(chain.from_iterable(map(_keys_of, calls)))):
            return
        is_atomic = any(command.runs_script or EXECUTES_QUEUE in command.traits for command, _ in calls)
        unit = Unit.TRANSACTION if is_atomic else Unit.PIPELINE if len(calls) > 1 else Unit.COMMAND
        chooses_nodes = self._chooses_nodes(session)
        count = weight * max(len(calls), len(commands))
        is_forwarded = not (self._is_held(keys[0].slot) and all(command.kind is Kind.DATA_READ for command, _ in calls))
        for asker, requests in self._requests.items():
            is_movable = chooses_nodes or (is_forwarded and asker != self._node.id)
            requests.append(SampledRequest(keys, unit, count, is_movable))

    def _calls(self, session: Session, commands: list[list[bytes]]) -> list[tuple[Command, list[bytes]]]:
        """The valid calls of a request. Those that were queued before count with their EXEC."""
        calls = []
        for argv in commands:
            command = self._node.table.maybe_called(argv)
            if command is not None and command.accepts(len(argv)):
                calls.append((command, argv))
        if session.multi is None:
            return calls
        is_executed = any(EXECUTES_QUEUE in command.traits for command, _ in calls)
        return [*session.multi[:MAX_INSPECTED], *calls] if is_executed else []

    def _chooses_nodes(self, session: Session) -> bool:
        """Whether a client would send its commands to the new leader itself."""
        return session.gets_redirects(self._node.settings) or self._node.clients.cluster_clients.includes(session)

    def _is_held(self, slot: int) -> bool:
        node = self._node
        owner = node.slot_map.owners[slot]
        return owner < len(node.shards) and node.shards[owner].shard.has_data  # a new shard may not be open yet


def _keys_of(call: tuple[Command, list[bytes]]) -> list[bytes]:
    command, argv = call
    try:
        return [argv[position] for position in command.key_positions(argv)[:MAX_SAMPLED_KEYS]]
    except CommandError:
        return []
