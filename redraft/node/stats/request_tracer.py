"""Times clients' requests from receipt to reply, at the client's node, whichever way they are executed.

Requests are sampled (`request_sampler`). A sample would miss the few requests that a failover delays, so the clients
are also searched for slow ones. Each of those counts once, whether or not it was sampled.

A request that has or follows a blocking command is dropped, since its client chose to wait.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from operator import itemgetter

from redraft.commands.command import Command, Kind, Role
from redraft.commands.traits import EXECUTES_QUEUE
from redraft.common.key_prefix import common_prefixes, key_prefix, redacted
from redraft.common.request_latency import (
    CROSS_SHARD,
    OTHER,
    READ,
    WRITE,
    Latencies,
    LatencySummary,
    merge_latencies,
    summarize,
)
from redraft.errors import CommandError
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.sessions.pause import changes_data
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Session
from redraft.node.stats.cross_shard_prefixes import ANY_PREFIX, CrossShardPrefixes
from redraft.node.stats.request_sampler import RequestSampler
from redraft.node.stats.request_trace import Trace

SLOW_MS = 100
"""The age from which the search finds a request, and the minimum time between searches."""
RECENT_SECONDS = 10
MAX_TRACES_PER_CLIENT = 1000
ATTRIBUTION_GAP_NS = 500_000_000
"""The minimum time between two cross-shard requests whose key prefix is determined."""
ATTRIBUTED_KEYS = 4
"""The keys of a request that determine its prefix."""

type SampleListener = Callable[[Session, list[list[bytes]], int], None]
"""Gets a sampled request, and the number of requests that it stands for."""

_NAME = itemgetter(0)


def _kind_of(commands: Sequence[Command]) -> str | None:
    """READ or WRITE; None if the commands use no data."""
    kind = None
    for command in commands:
        if command.kind is not Kind.SESSION and "admin" not in command.flags:
            if changes_data(command):
                return WRITE
            kind = READ
    return kind


def _waits_by_choice(session: Session) -> bool:
    return session.blocked is not None and session.blocked.on_timeout is not None


class RequestTracer:
    """The requests that a node is timing, and the results."""

    def __init__(self, node: NodeState[ShardState], registry: SessionRegistry) -> None:
        self._node = node
        self._clock = node.clock
        self._registry = registry
        self.sampler = RequestSampler(node.run_id, node.started_ns)
        self.sample_listeners: dict[object, SampleListener] = {}
        """The functions that get each sampled request, by their owners."""
        self.on_skipped: Callable[[Session, list[list[bytes]]], None] | None = None
        """Gets each other request."""
        self.traces: dict[Session, list[Trace]] = {}
        """The unanswered requests of each client, oldest first."""
        self.fresh: dict[Session, None] = {}
        """The clients among them whose stage is updated in every tick (`features.monitoring.latency`)."""
        self.began: Event[[]] = Event()
        """`features.monitoring.latency` has work."""
        self.has_changed = False
        """Whether a request has probably entered another stage."""
        self.polled_ns = 0
        """When the event loop last found its sockets readable."""
        self._searched_ms = 0
        """The search for slow requests has covered those received up to this time."""
        self.unsearched: dict[Session, None] = {}
        """The clients that have sent input since."""
        self.reset()
        registry.session_closed.subscribe(self._on_closed)

    def reset(self) -> None:
        """Discard the results."""
        self._seconds: deque[tuple[int, dict[str, Latencies]]] = deque()
        self._earlier: dict[str, Latencies] = {}
        self.cross_shard = CrossShardPrefixes(self._clock)
        self._unattributed = 0
        self._attribute_at_ns = 0

    def totals(self) -> dict[str, Latencies]:
        """The results since the start or the last CONFIG RESETSTAT, by kind."""
        return merge_latencies([self._earlier, *(latencies for _, latencies in self._seconds)])

    def recent(self) -> dict[str, LatencySummary]:
        """The results of the last `RECENT_SECONDS`, by kind."""
        first = self._clock.monotonic_ns() // 1_000_000_000 - RECENT_SECONDS
        return summarize(latencies for second, latencies in self._seconds if second > first)

    def input_ns(self) -> int:
        """When the input that is being processed arrived."""
        return max(self.polled_ns, self._node.steady_ms * 1_000_000)

    def begin(self, session: Session, calls: list[list[bytes]]) -> None:
        """Start timing the request that the sampler has chosen, before it is routed."""
        if self.sample_listeners:
            for listener in self.sample_listeners.values():
                listener(session, calls, self.sampler.weight)
        received_ns = self.input_ns()
        weight = self.sampler.take(received_ns)
        if session.is_internal or not session.authenticated or (kind := self._classify(session, calls)) is None:
            return
        if session.last_active_ms < self._node.steady_ms and session.waiting_call is None:
            received_ns = session.last_active_ms * 1_000_000  # it has waited unparsed, and not behind a pop
        self._add(session, Trace(kind, received_ns, calls[-1], weight, weight))
        self.fresh[session] = None
        self.has_changed = True
        self.began.emit()

    def _classify(self, session: Session, calls: list[list[bytes]]) -> str | None:
        distinct = dict(zip(map(_NAME, calls), calls, strict=True)).values()
        commands = [*filter(None, map(self._node.table.maybe_called, distinct))]
        if session.multi is not None or (commands and commands[0].role is Role.BEGIN):
            if not any(EXECUTES_QUEUE in command.traits for command in commands):
                return None
            commands += {*map(_NAME, session.multi or ())}
        return _kind_of(commands)

    def _add(self, session: Session, trace: Trace) -> None:
        traces = self.traces.setdefault(session, [])
        if len(traces) < MAX_TRACES_PER_CLIENT:
            traces.append(trace)
        self._registry.on_output = self._on_output

    def mark_cross_shard(
        self, session: Session, list_calls: Callable[[], Iterable[tuple[int, list[bytes]]]] | None = None
    ) -> None:
        """Record that a traced client's current calls have gone to the coordinator. `list_calls` returns them, each
        with its database. Without it, the request is attributed by its last call."""
        queued = {*map(id, session.backlog)} if session.backlog else ()
        for trace in self.traces[session]:
            if trace.segment is None and id(trace.last_call) not in queued and trace.kind != CROSS_SHARD:
                trace.kind = CROSS_SHARD
                self._unattributed += trace.count
                if trace.received_ns >= self._attribute_at_ns:
                    calls = [] if list_calls is None else [argv for _, argv in list_calls()]
                    self._attribute(trace, calls or [trace.last_call or [b""]])

    def _attribute(self, trace: Trace, calls: list[list[bytes]]) -> None:
        """Count the cross-shard requests since the last call under the prefix of this one."""
        trace.prefix = self._first_prefix(calls)
        self.cross_shard.add_requests(trace.prefix, self._unattributed)
        self._unattributed = 0
        self._attribute_at_ns = trace.received_ns + ATTRIBUTION_GAP_NS

    def _first_prefix(self, calls: list[list[bytes]]) -> str:
        """The prefix that a request's first key shares with the related keys after it."""
        keys: list[bytes] = []
        for argv in calls:
            command = self._node.table.maybe_called(argv)
            with suppress(CommandError):
                if command is not None and command.accepts(len(argv)):
                    keys += [argv[position] for position in command.key_positions(argv)[:ATTRIBUTED_KEYS]]
            if len(keys) >= ATTRIBUTED_KEYS:
                break
        return redacted(common_prefixes(map(key_prefix, keys))[0]) if keys else ANY_PREFIX

    # Replies. A client may send more before it is answered, so its session need never be idle.

    def _is_unanswered(self, session: Session) -> bool:
        """Whether a client's commands are still executing, or their replies are withheld."""
        return not session.is_done() or session in self._registry.withheld

    def follow(self, session: Session) -> list[Trace]:
        """Note how far a client's requests have got, and return those that are still timed and unanswered."""
        if not session.is_done():
            traces = self.traces[session]
            if not session.out and (session.backlog or session.blocked or traces[-1].segment is None):
                self._note_progress(session, traces)
        elif not session.out:  # CLIENT REPLY is off
            self._keep(session, [])
        elif session not in self._registry.withheld:
            return []
        return self.traces.get(session, [])

    def _note_progress(self, session: Session, traces: list[Trace]) -> None:
        queued = {*map(id, session.backlog)} if session.backlog else ()
        for trace in traces:
            if id(trace.last_call) in queued:
                trace.is_started = False
                trace.segment = None
            elif not session.segments:
                trace.is_started = True
                trace.segment = None
            elif trace.segment is None and session.blocked is None:
                trace.is_started = True
                trace.segment = session.segments[-1]
        if session.blocked is not None and _waits_by_choice(session):
            traces = [trace for trace in traces if trace.segment]
        if traces is not self.traces[session]:
            self._keep(session, traces)

    def _on_output(self, sessions: dict[Session, None]) -> None:
        for session in sessions.keys() & self.traces.keys():
            if not session.out:
                continue
            if session.is_done():
                self._finish_all(session)
                continue
            has_reply = not all(part.startswith(b">") for part in session.out)  # push messages answer nothing
            queued = {*map(id, session.backlog)}
            unanswered = []
            for trace in self.traces[session]:
                is_waiting = id(trace.last_call) in queued or trace.segment in session.segments
                if has_reply and trace.is_started and not is_waiting:
                    self._finish(trace)
                else:
                    unanswered.append(trace)
            self._note_progress(session, unanswered)

    def _on_closed(self, session: Session) -> None:
        """A client that gives up has waited at least until then."""
        self.unsearched.pop(session, None)
        if session in self.traces:
            self._finish_all(session)

    def _finish_all(self, session: Session) -> None:
        for trace in self.traces[session]:
            self._finish(trace)
        self._keep(session, [])

    def _keep(self, session: Session, traces: list[Trace]) -> None:
        if traces:
            self.traces[session] = traces
            return
        del self.traces[session]
        self.fresh.pop(session, None)
        if not self.traces:
            self._registry.on_output = None

    def _finish(self, trace: Trace) -> None:
        now_ns = self._clock.monotonic_ns()
        results = self._results(now_ns, trace.kind)
        left_ns = max(0, now_ns - trace.received_ns)
        results.record(left_ns, trace.count)
        if trace.prefix:
            self.cross_shard.add_latency(trace.prefix, trace.count, left_ns)
        # The last wait ended with this tick's input; what followed was execution.
        for stage, reported_ns in [*trace.timer.join(self.input_ns()).items(), (OTHER, left_ns)]:
            took_ns = min(reported_ns, left_ns)
            left_ns -= took_ns
            results.stage_ns[stage] = results.stage_ns.get(stage, 0) + took_ns * trace.stage_weight

    def _results(self, now_ns: int, kind: str) -> Latencies:
        seconds = self._seconds
        second = now_ns // 1_000_000_000
        if not seconds or seconds[-1][0] != second:
            seconds.append((second, {}))
            if len(seconds) > RECENT_SECONDS:
                self._earlier = merge_latencies([self._earlier, seconds.popleft()[1]])
        by_kind = seconds[-1][1]
        return by_kind[kind] if kind in by_kind else by_kind.setdefault(kind, Latencies())

    # Slow requests.

    def tick(self) -> None:
        """Adapt the sampler, and find the slow requests that it has skipped."""
        sampler = self.sampler
        after_ms = self._searched_ms
        until_ms = self._node.steady_ms - SLOW_MS
        sampler.tick(self.input_ns())
        if until_ms - after_ms < SLOW_MS:
            return
        self._searched_ms = until_ms
        has_skipped = sampler.weight > 1 or sampler.skipped_until_ns >= after_ms * 1_000_000
        for session in [session for session in self.unsearched if session.last_active_ms <= until_ms]:
            del self.unsearched[session]
            if has_skipped and self._is_unanswered(session):
                self._on_slow(session)

    def _on_slow(self, session: Session) -> None:
        received_ns = session.last_active_ms * 1_000_000
        traces = self.traces.get(session)
        if traces and traces[-1].received_ns >= received_ns:
            traces[-1].count = 1
        elif session.authenticated and not _waits_by_choice(session) and (kind := self._pending_kind(session)):
            self._add(session, Trace(kind, received_ns, session.backlog[-1] if session.backlog else None, 1, 0))

    def _pending_kind(self, session: Session) -> str | None:
        """The kind of a request that was not seen on receipt."""
        if session.segments:
            return WRITE
        if session.backlog or session.last_command is None:
            return self._classify(session, [*session.backlog])
        return WRITE if EXECUTES_QUEUE in session.last_command.traits else _kind_of([session.last_command])
