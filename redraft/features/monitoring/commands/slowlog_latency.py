"""The SLOWLOG, COMMANDLOG and LATENCY subcommands (Redis: slowlog.c, latency.c)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from types import NoneType
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.command import Command
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.features.monitoring.cluster_info.collector import ClusterInfo
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.client_ids import ID_LIMIT
from redraft.node.sessions.gather import CHANGE, acknowledge, node_operation
from redraft.node.stats.command_stats import CommandCounts, command_counts, histogram, merge_counts, public
from redraft.node.stats.latency import Event, Report, merge_reports
from redraft.node.stats.latency_graph import graph
from redraft.node.stats.slowlog import SlowEntry
from redraft.resp.reply import Map, Verbatim

SLOWLOG_DEFAULT_COUNT = 10
_BAD_COUNT = "ERR count should be greater than or equal to -1"

_slowlog = partial(command, flags="admin loading stale", group="server", traits="in_place while_unconfirmed")
_latency = partial(
    command, flags="admin noscript loading stale", group="server",
    tips=("nondeterministic_output", "request_policy:all_nodes", "response_policy:special"),
    traits="in_place while_unconfirmed",
)  # fmt: skip

container("SLOWLOG", -2, group="server", since="2.2.12", summary="Inspect the slow log", help_since="6.2.0")


@node_operation("slowlog-entries", int, list[SlowEntry])
def _shared_entries(node: Node, count: int) -> list[SlowEntry]:
    """Return the newest entries with ids that are unique among the processes and increase with time."""
    entries = node.stats.recorder.slowlog.distinct_entries(count)
    return [each._replace(id=node.clients.siblings.unique_id(each.sequence) % ID_LIMIT) for each in entries]


def _gather_entries(context: SessionContext, count: int, reply: Callable[[list[SlowEntry]], Any]) -> Any:
    def merge(parts: list[list[SlowEntry]]) -> Any:
        return reply(sorted((each for part in parts for each in part), reverse=True)[:count])

    return context.gather(_shared_entries, count, merge)


def _format_entries(entries: list[SlowEntry]) -> Any:
    return [
        [each.id, each.time_s, each.duration_us, each.argv, each.client_address, each.client_name] for each in entries
    ]


@node_operation("slowlog-reset", NoneType, NoneType, CHANGE)
def _reset_slowlog(node: Node, request: None) -> None:
    node.stats.recorder.slowlog.clear()


@_slowlog(
    "SLOWLOG GET", -2, since="2.2.12", summary="Show the newest slow log entries (default 10, -1 for all)",
    tips=("request_policy:all_nodes", "nondeterministic_output"), syntax="[count]",
    history="4.0.0 Reports the client's address and name",
)  # fmt: skip
def slowlog_get(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) > 3:
        raise errors.wrong_subcommand(argv)
    count = SLOWLOG_DEFAULT_COUNT if len(argv) == 2 else parse.integer_in(argv[2], -1, (1 << 31) - 1, _BAD_COUNT)
    node = context.node
    if node.clients.siblings.of(context.session):
        limit = node.settings.slowlog_max_len
        return _gather_entries(context, limit if count == -1 else min(count, limit), _format_entries)
    return _format_entries(node.stats.recorder.slowlog.entries(None if count == -1 else count))


@_slowlog(
    "SLOWLOG LEN", 2, since="2.2.12", summary="Count the slow log entries",
    tips=("request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"),
)  # fmt: skip
def slowlog_len(context: SessionContext, argv: list[bytes]) -> Any:
    if context.node.clients.siblings.of(context.session):
        return _gather_entries(context, context.node.settings.slowlog_max_len, len)
    return len(context.node.stats.recorder.slowlog)


@_slowlog(
    "SLOWLOG RESET", 2, since="2.2.12", summary="Clear the slow log",
    tips=("request_policy:all_nodes", "response_policy:all_succeeded"),
)  # fmt: skip
def slowlog_reset(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather(_reset_slowlog, None, acknowledge)


container("COMMANDLOG", -2, group="server", since="8.1.0", summary="Inspect the slow log", help_since="8.1.0")

_LOG_TYPE = "type=(SLOW|LARGE-REQUEST|LARGE-REPLY)"


def _require_slow_type(word: bytes) -> None:
    if word.lower() in (b"large-request", b"large-reply"):
        raise CommandError(f"ERR the {word.lower().decode()} log is not supported: use HOTKEYS START METRICS 1 NET")
    if word.lower() != b"slow":
        raise CommandError("ERR type should be one of the following: slow, large-request, large-reply")


@_slowlog(
    "COMMANDLOG GET", 4, since="8.1.0", summary="Show the newest slow log entries (-1 for all)",
    tips=("request_policy:all_nodes", "nondeterministic_output"), syntax=f"count {_LOG_TYPE}",
)  # fmt: skip
def commandlog_get(context: SessionContext, argv: list[bytes]) -> Any:
    _require_slow_type(argv[3])
    return slowlog_get(context, argv[:3])


@_slowlog(
    "COMMANDLOG LEN", 3, since="8.1.0", summary="Count the slow log entries",
    tips=("request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"), syntax=_LOG_TYPE,
)  # fmt: skip
def commandlog_len(context: SessionContext, argv: list[bytes]) -> Any:
    _require_slow_type(argv[2])
    return slowlog_len(context, argv[:2])


@_slowlog(
    "COMMANDLOG RESET", 3, since="8.1.0", summary="Clear the slow log",
    tips=("request_policy:all_nodes", "response_policy:all_succeeded"), syntax=_LOG_TYPE,
)  # fmt: skip
def commandlog_reset(context: SessionContext, argv: list[bytes]) -> Any:
    _require_slow_type(argv[2])
    return slowlog_reset(context, argv[:2])


container("LATENCY", -2, group="server", since="2.8.13", summary="Inspect latency spikes", help_since="2.8.13")


@node_operation("latency-events", NoneType, Report)
def _latency_report(node: Node, request: None) -> Report:
    return node.stats.recorder.latency.report()


def _gather_events(context: SessionContext, reply: Callable[[dict[str, Event]], Any]) -> Any:
    return context.gather(_latency_report, None, lambda reports: reply(merge_reports(reports)))


def _named_commands(node: Node, names: list[bytes]) -> Iterable[Command]:
    return filter(None, map(node.table.find, names)) if names else node.table


@node_operation("latency-histograms", list[bytes], list[CommandCounts])
def _command_counts(node: Node, names: list[bytes]) -> list[CommandCounts]:
    return list({each.name: each for each in command_counts(_named_commands(node, names))}.values())


@node_operation("latency-reset", list[str], list[str], CHANGE)
def _reset_latency(node: Node, names: list[str]) -> list[str]:
    return node.stats.recorder.latency.reset(names)


@_latency("LATENCY LATEST", 2, since="2.8.13", summary="Show the newest and the worst sample of every event")
def latency_latest(context: SessionContext, argv: list[bytes]) -> Any:
    def reply(events: dict[str, Event]) -> Any:
        return [[name.encode(), *event.samples[-1], event.worst_ms] for name, event in events.items()]

    return _gather_events(context, reply)


@_latency("LATENCY HISTORY", 3, since="2.8.13", summary="Show the samples of an event", syntax="event")
def latency_history(context: SessionContext, argv: list[bytes]) -> Any:
    name = argv[2].decode("latin-1")
    return _gather_events(context, lambda events: [list(sample) for sample in events.get(name, Event()).samples])


@_latency("LATENCY GRAPH", 3, since="2.8.13", summary="Draw the samples of an event", syntax="event")
def latency_graph(context: SessionContext, argv: list[bytes]) -> Any:
    name = argv[2].decode("latin-1")

    def reply(events: dict[str, Event]) -> Any:
        if name not in events:
            raise CommandError(f"ERR No samples available for event '{name}'")
        return Verbatim("txt", graph(name, events[name], context.node.now_ms // 1000).encode("latin-1"))

    return _gather_events(context, reply)


@command(
    "LATENCY HISTOGRAM", -2, "admin noscript loading stale", group="server", since="7.0.0",
    summary="Return latency histograms for the given commands, or all",
    tips=("nondeterministic_output", "request_policy:all_nodes", "response_policy:special"), syntax="[command...]",
    traits="while_unconfirmed",
)  # fmt: skip
def latency_histogram(context: SessionContext, argv: list[bytes]) -> Any:
    def reply(parts: list[list[CommandCounts]]) -> Any:
        return Map(
            (each.name.encode(), Map([(b"calls", each.executions), (b"histogram_usec", Map(histogram(each)))]))
            for each in merge_counts(parts)
            if each.executions
        )

    node = context.node
    info = node.features[ClusterInfo]
    if not info.describes_cluster:
        return context.gather(_command_counts, argv[2:], reply)
    names = {named.name for named in public(_named_commands(node, argv[2:]))}
    return context.reply_after(
        partial(info.refresh, with_commands=True),
        lambda: reply([[counts for counts in info.counters.commands.values() if counts.name in names]]),
    )


@command(
    "LATENCY RESET", -2, "admin noscript loading stale", group="server", since="2.8.13",
    summary="Clear the samples of the given events, or all",
    tips=("request_policy:all_nodes", "response_policy:all_succeeded"), syntax="[event...]",
    traits="in_place while_unconfirmed",
)  # fmt: skip
def latency_reset(context: SessionContext, argv: list[bytes]) -> Any:
    names = [name.decode("latin-1") for name in argv[2:]]
    return context.gather(_reset_latency, names, lambda deleted: len(set().union(*deleted)))


@_latency("LATENCY DOCTOR", 2, since="2.8.13", summary="Diagnose latency spikes")
def latency_doctor(context: SessionContext, argv: list[bytes]) -> Any:
    return _gather_events(context, partial(_diagnose, context.node.settings.latency_monitor_threshold))


def _diagnose(threshold: int, events: dict[str, Event]) -> Any:
    if not threshold:
        text = "Latency monitoring is off. To enable it: CONFIG SET latency-monitor-threshold 100 (milliseconds).\n"
    elif not events:
        text = f"No event has taken {threshold} ms or longer.\n"
    else:
        text = "".join(
            f"{name}: {len(event.samples)} samples of {threshold} ms or longer, the worst {event.worst_ms} ms"
            f" (mean {sum(sample.latency_ms for sample in event.samples) // len(event.samples)} ms). {_ADVICE[name]}\n"
            for name, event in sorted(events.items())
        )
    return Verbatim("txt", text.encode())


_ADVICE = {
    "command": "Check SLOWLOG for commands on large collections.",
    "fast-command": "A fast command had to wait for the CPU; check whether the machine is overloaded.",
    "fsync": "The disk has high fsync latency; see INFO storage.",
    "tick": "A burst of commands or one slow command stalled the event loop.",
}
