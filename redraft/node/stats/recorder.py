"""Records a node's activity for MONITOR, SLOWLOG, LATENCY and the command and error counters."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import compress, repeat
from operator import attrgetter, itemgetter

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.statistics import CommandStatistics
from redraft.commands.traits import EXECUTES_QUEUE
from redraft.errors import CommandError
from redraft.ids import NO_NODE, NodeId
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.sessions.migrate_request import MIGRATE_CLIENT_ADDRESS
from redraft.node.sessions.origin import Origin, SessionKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Session
from redraft.node.sessions.siblings import Siblings
from redraft.node.stats.acl_log import AclLog
from redraft.node.stats.command_stats import public
from redraft.node.stats.counters import DuplicateCounts, NodeStatistics
from redraft.node.stats.hot_key_tracker import HotKeyTracker
from redraft.node.stats.latency import LatencyMonitor
from redraft.node.stats.remote_slowlog import RemoteSlowlog
from redraft.node.stats.script_keys import ScriptKeySample
from redraft.node.stats.slowlog import SlowLog, shortened
from redraft.node.transport.messages import NOT_LOGGED
from redraft.node.transport.outbox import Outbox
from redraft.resp.elements import is_array, replies
from redraft.resp.reply import Status
from redraft.shard.batch import Run
from redraft.shard.mixed import Mixed
from redraft.shard.slot_figures import SlotStats

NEVER_NS = 1 << 62
_ERROR = ord("-")
_FIRST_BYTE = itemgetter(0)


class StatsRecorder:
    """Feeds a node's monitors, slow log and statistics."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        statistics: NodeStatistics,
        siblings: Siblings,
        on_monitors_changed: Callable[[], None],
    ) -> None:
        self._node = node
        self._registry = registry
        self._statistics = statistics
        self._siblings = siblings
        self.monitors_changed: Event[[]] = Event()
        self.monitors_changed.subscribe(on_monitors_changed)
        self.monitored: Event[[Status]] = Event()
        """A MONITOR line that no sibling process produces as well."""
        self._shown: dict[Session, dict[int, list[bytes]]] = {}
        self.duplicates = DuplicateCounts()
        self.remote_duplicates = DuplicateCounts()
        """Like `duplicates`, for the peers that are not sibling processes."""
        self.slowlog: SlowLog = SlowLog(node.clock.monotonic_ns if node.settings.shared_port else None)
        self.remote_slowlog = RemoteSlowlog(node, registry, peers, self.slowlog, self.refresh_slow_threshold)
        self.acl_log = AclLog()
        self.hot_keys = HotKeyTracker(node, registry.timers)
        self.latency = LatencyMonitor()
        self.monitors: dict[int, Session] = {}
        """The sessions that called MONITOR, and the proxy sessions of `sibling_monitors`, by id."""
        self.script_keys: ScriptKeySample | None = None
        """Set while some leader considers a split."""
        self.slow_ns = NEVER_NS
        """Commands that take at least this long are reported to SLOWLOG and LATENCY."""
        self._public: tuple[int, list[Command]] = -1, []
        """A feature level, and its commands."""
        self.was_reset: Event[[]] = Event()
        """CONFIG RESETSTAT was called."""
        self.resets = 0
        self._called_before_reset: set[Command] = set()

    def add_monitor(self, session: Session) -> None:
        """Put a session into MONITOR mode."""
        session.set_monitor(True)
        self.monitors[session.id] = session
        self.monitors_changed.emit()

    def remove_monitor(self, session: Session) -> None:
        """Take a session out of MONITOR mode, if it is in it."""
        self._shown.pop(session, None)
        if self.monitors.pop(session.id, None) is not None:
            if not self.monitors:
                self._shown.clear()
            session.set_monitor(False)
            self.monitors_changed.emit()

    def mark_shown(self, session: Session, argvs: Iterable[list[bytes]]) -> None:
        """Remember the calls that a client is forwarding, because they may be dispatched again."""
        self._shown[session] = {id(argv): argv for argv in argvs}

    def feed_monitors(self, session: Session, command: Command, argv: list[bytes], database: int | None = None) -> None:
        """Show an executed or batched call to the monitors, unless they saw it when it was forwarded. Scripts are
        included despite `skip_monitor`, which Redis sets only because it reports them earlier than other commands."""
        if not self.monitors or "admin" in command.flags or id(argv) in self._shown.get(session, ()):
            return
        if session.address == MIGRATE_CLIENT_ADDRESS or session.parent is not None:  # not each shard's sub-request
            return
        if "skip_monitor" not in command.flags or command.is_scripting:
            self._show(session.database if database is None else database, session, command.redacted(argv))

    def feed_monitors_of_script(self, database: int, argv: list[bytes]) -> None:
        """Show the monitors a command that a script has called."""
        self._show(database, None, argv)

    def _show(self, database: int, session: Session | None, argv: list[bytes]) -> None:
        line = self._statistics.monitor_line(self._node.clock.now_us(), database, session, argv)
        monitors = [monitor for monitor in self.monitors.values() if not monitor.is_internal]
        if session is not None and self._is_sibling(session.origin):
            monitors = [monitor for monitor in monitors if not self._siblings.is_shared(monitor)]
        else:
            self.monitored.emit(line)
        self.send_line(monitors, line)

    def _is_sibling(self, origin: Origin | None) -> bool:
        return origin is not None and origin.node in self._siblings.nodes()

    def send_line(self, monitors: Iterable[Session], line: Status) -> None:
        """Send a MONITOR line to some clients."""
        for monitor in monitors:
            monitor.answer(line)
            self._registry.outgoing[monitor] = None

    def refresh_slow_threshold(self) -> None:
        """Recompute `slow_ns` from the thresholds of SLOWLOG (negative: never), here and at other nodes, and of LATENCY
        (0: never)."""
        slowlog_us = self._node.settings.slowlog_log_slower_than
        latency_ms = self._node.settings.latency_monitor_threshold
        thresholds = self.remote_slowlog.thresholds_ns()
        if slowlog_us >= 0:
            thresholds.append(slowlog_us * 1000)
        if latency_ms:
            thresholds.append(latency_ms * 1_000_000)
        self.slow_ns = min(thresholds, default=NEVER_NS)
        for shard_ctx in self._node.shards:
            shard_ctx.shard.executor.slow_ns = self.slow_ns

    def reset_slot_stats(self) -> None:
        """Reset per-slot statistics, and enable or disable them according to `cluster-slot-stats-enabled`."""
        for shard_ctx in self._node.shards:
            self.configure_shard(shard_ctx)

    def configure_shard(self, shard_ctx: ShardState) -> None:
        """Apply the current statistics settings to a shard, and reset its per-slot statistics."""
        shard_ctx.shard.executor.slow_ns = self.slow_ns
        shard_ctx.shard.executor.slots = SlotStats() if self._node.settings.cluster_slot_stats_enabled else None
        self.hot_keys.attach(shard_ctx)

    def on_slow(self, owner: object, command: Command, argv: list[bytes], took_ns: int) -> None:
        """Record a command that took at least `slow_ns`. In a cross-shard batch, `owner` is (node id, session id)."""
        settings = self._node.settings
        if settings.latency_monitor_threshold and took_ns >= settings.latency_monitor_threshold * 1_000_000:
            name = "fast-command" if "fast" in command.flags else "command"
            self.latency.add(name, self._node.now_ms, took_ns // 1_000_000)
        session, origin = self._client_of(owner)
        if (session is None and origin is None) or "skip_slowlog" in command.flags or command.internal:
            return  # a command without a client came from the log
        if session is not None and session.address == MIGRATE_CLIENT_ADDRESS:
            return
        words = shortened(command.redacted(argv))
        took_us = took_ns // 1000
        number = NOT_LOGGED
        if 0 <= settings.slowlog_log_slower_than <= took_us:
            client = session and self.remote_slowlog.originating_client(session, words)
            number = self.slowlog.add(
                self._node.now_ms,
                took_us,
                words,
                client,
                settings.slowlog_max_len,
                is_duplicate=self._is_sibling(origin),
            )
        if origin is not None and origin.node != self._node.id:
            self.remote_slowlog.on_executed(origin, words, took_us, number)

    def _client_of(self, owner: object) -> tuple[Session | None, Origin | None]:
        """The local session of a reply's owner, and its origin if the command was forwarded or coordinated."""
        if isinstance(owner, tuple):
            origin = Origin(*owner)
            return self._registry.clients.get(origin.client) if origin.node == self._node.id else None, origin
        session = owner if isinstance(owner, Session) else getattr(owner, "session", None)
        if session is not None and session.kind is SessionKind.PROXY and not session.closed:
            return session, session.origin
        return session, None

    def record_speculated(self, session: Session, command: Command, argv: list[bytes], took_ns: int) -> None:
        """Record the duration of a command that the coordinator executed, without counting it again."""
        self.hot_keys.note_coordinated(command, argv, took_ns)
        command.statistics.forwarded_calls -= 1
        command.statistics.calls += 1
        command.statistics.nanoseconds += took_ns
        command.statistics.latency_buckets[took_ns.bit_length()] += 1
        if took_ns >= self.slow_ns:
            self.on_slow(session, command, argv, took_ns)

    def record_replies(self, command: Command, encoded: Sequence[bytes]) -> None:
        """Count calls that went through the coordinator, and the errors among their replies."""
        command.statistics.forwarded_calls += len(encoded)
        if _ERROR in map(_FIRST_BYTE, encoded):
            self._count_errors([command] * len(encoded), b"".join(encoded), 0)

    def record_exec(self, queued: Sequence[Command | None], reply: bytes, *, with_multi: bool) -> None:
        """Count an EXEC that went through the coordinator, and its data commands if they were executed."""
        lookup = self._node.table.lookup_logged
        lookup([b"MULTI"]).statistics.forwarded_calls += with_multi
        self.record_replies(lookup([b"EXEC"]), [reply])
        if is_array(reply):
            self.record_forwarded(queued, reply, reply.index(b"\r\n") + 2)

    def record_rejected(self, command: Command, text: str) -> None:
        """Count a call that the coordinator refused."""
        command.statistics.rejected_calls += 1
        self._statistics.errors.count(text)

    def took(self, event: str, took_ns: int) -> None:
        """Record the duration of a LATENCY event (`fsync`, `tick`) if it reaches the threshold."""
        threshold_ms = self._node.settings.latency_monitor_threshold
        if threshold_ms and took_ns >= threshold_ms * 1_000_000:
            self.latency.add(event, self._node.now_ms, took_ns // 1_000_000)

    def duplicates_with(self, peer: NodeId) -> DuplicateCounts | None:
        """Where to record the calls that both this node and a peer count; None if it is not another node."""
        if peer in (NO_NODE, self._node.id):
            return None
        is_sibling = self._node.settings.shared_port and peer in self._siblings.nodes()
        return self.duplicates if is_sibling else self.remote_duplicates

    def record_part(self, coordinator: NodeId, items: list[Run], results: list[list[Reply]]) -> None:
        """Note that a shard has executed its part of a coordinator's batch. The coordinator counts the calls as its
        clients sent them, so on its own node only the part's timings and lookups remain."""
        duplicates = self.duplicates_with(coordinator)
        for run, answers in zip(items, results, strict=True):
            if isinstance(run.command, Command):
                commands = [run.command] * len(answers)
            elif isinstance(run.command, Mixed):
                commands = run.command.commands
                answers = run.command.results(answers)
            else:
                commands = [call[0] for call in run.calls()]
                answers = answers[0]
            for command in dict.fromkeys(commands):
                if duplicates is None or command.kind is Kind.SESSION:  # no client sent the MULTI around effects
                    command.statistics.forwarded_calls -= commands.count(command)
                else:
                    duplicates.calls[command] += commands.count(command)
            for at in compress(range(len(answers)), map(isinstance, answers, repeat(CommandError))):
                if duplicates is not None:
                    duplicates.failed_calls[commands[at]] += 1
                    duplicates.errors.count(answers[at].text)
                else:
                    commands[at].statistics.failed_calls -= 1
                    self._statistics.errors.count(answers[at].text, -1)

    def record_forwarded(
        self, commands: Sequence[Command | None], answer: bytes, at: int = 0, to: NodeId = NO_NODE
    ) -> None:
        """Count commands that were forwarded to the node `to`, and their errors; None marks a command that was not
        forwarded. The replies start at offset `at` of `answer`. Raises ValueError for malformed replies."""
        for command in commands:
            if command is not None:
                command.statistics.forwarded_calls += 1
        if (duplicates := self.duplicates_with(to)) is not None:
            duplicates.calls.update(filter(None, commands))
        self._count_errors(commands, answer, at, duplicates)

    def _count_errors(
        self, commands: Sequence[Command | None], answer: bytes, at: int, duplicates: DuplicateCounts | None = None
    ) -> None:
        if not answer.startswith(b"-", at) and b"\r\n-" not in answer:
            return
        for command, reply in zip(commands, replies(answer, at), strict=False):
            if command is not None and reply.startswith(b"-"):
                command.statistics.failed_calls += 1
                text = reply[1:-2].decode("latin-1")
                self._statistics.errors.count(text)
                if duplicates is not None:
                    duplicates.failed_calls[command] += 1
                    duplicates.errors.count(text)

    def _public_commands(self) -> list[Command]:
        if self._public[0] != self._node.table.level:
            self._public = self._node.table.level, [*public(self._node.table)]
        return self._public[1]

    def commands_processed(self) -> int:
        """Commands executed since the start or the last CONFIG RESETSTAT."""
        return sum(map(sum, map(attrgetter("statistics.calls", "statistics.forwarded_calls"), self._public_commands())))

    def record_proxied(self, origin: Origin, command: Command, *, in_transaction: bool) -> None:
        """Note a session command of an internal session. Those of a forwarded transaction also ran at its origin."""
        is_repeated = (in_transaction and not command.needs_leader) or EXECUTES_QUEUE in command.traits
        if is_repeated and (duplicates := self.duplicates_with(origin.node)) is not None:
            duplicates.calls[command] += 1

    def all_duplicates(self) -> DuplicateCounts:
        """The calls and errors that any other node has counted as well."""
        return self.duplicates + self.remote_duplicates

    def distinct_errors(self) -> dict[str, int]:
        """This node's share of the cluster's error replies: the sum over all nodes counts each once."""
        errors = Counter(self.errors())
        errors.subtract(self.all_duplicates().errors)
        return dict(errors)

    def handled_commands(self) -> int:
        """The non-administrative commands that this node has executed or forwarded."""
        commands = [command for command in self._public_commands() if "admin" not in command.flags]
        return sum([command.statistics.calls + command.statistics.forwarded_calls for command in commands])

    def distinct_commands(self) -> int:
        """This node's share of the cluster's non-administrative commands: the sum over all nodes counts each once."""
        near = self.duplicates.calls.get
        far = self.remote_duplicates.calls.get
        commands = [command for command in self._public_commands() if "admin" not in command.flags]
        return sum(
            [
                command.statistics.calls + command.statistics.forwarded_calls - near(command, 0) - far(command, 0)
                for command in commands
            ]
        )

    def errors(self) -> dict[str, int]:
        """Error reply counts by error prefix."""
        found = dict(self._statistics.errors)
        for shard_ctx in self._node.shards:
            for code, count in shard_ctx.shard.executor.errors.items():
                found[code] = found.get(code, 0) + count
        return {code: count for code, count in found.items() if count > 0}

    def hits_and_misses(self) -> tuple[int, int]:
        """The node's keyspace hits and misses."""
        tallies = [shard_ctx.shard.executor.tally for shard_ctx in self._node.shards]
        return sum(tally.hits for tally in tallies), sum(tally.misses for tally in tallies)

    def was_ever_called(self, command: Command) -> bool:
        """Whether this node has executed or forwarded a command since it started. CONFIG RESETSTAT has no effect."""
        statistics = command.statistics
        return bool(statistics.calls or statistics.forwarded_calls) or command in self._called_before_reset

    def reset_statistics(self) -> None:
        """Reset the statistics, as CONFIG RESETSTAT asks."""
        self.resets += 1
        self._statistics.reset()
        self.duplicates.reset()
        self.remote_duplicates.reset()
        self.acl_log.totals.clear()
        self.reset_slot_stats()
        for shard_ctx in self._node.shards:
            shard_ctx.shard.executor.errors.clear()
            shard_ctx.shard.executor.tally.hits = 0
            shard_ctx.shard.executor.tally.misses = 0
            shard_ctx.shard.keyspace.reset_statistics()
        self.was_reset.emit()
        for declared in self._node.table:
            for command in (declared, *declared.subcommands.values()):
                if self.was_ever_called(command):
                    self._called_before_reset.add(command)
                command.statistics = CommandStatistics()
