"""The SLOWLOG and LATENCY subcommands (Redis: slowlog.c, latency.c)."""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.node.node import SessionContext
from redraft.node.stats.command_stats import called, histogram
from redraft.node.stats.latency_graph import graph
from redraft.resp.reply import OK, Map, Verbatim

SLOWLOG_DEFAULT_COUNT = 10
_BAD_COUNT = "ERR count should be greater than or equal to -1"

_slowlog = partial(command, flags="admin loading stale", group="server", traits="in_place")
_latency = partial(
    command, flags="admin noscript loading stale", group="server",
    tips=("nondeterministic_output", "request_policy:all_nodes", "response_policy:special"), traits="in_place",
)  # fmt: skip

container("SLOWLOG", -2, group="server", since="2.2.12", summary="Inspect the slow log", help_since="6.2.0")


@_slowlog(
    "SLOWLOG GET", -2, since="2.2.12", summary="Show the newest slow log entries (default 10, -1 for all)",
    tips=("request_policy:all_nodes", "nondeterministic_output"), syntax="[count]",
    history="4.0.0 Reports the client's address and name",
)  # fmt: skip
def slowlog_get(context: SessionContext, argv: list[bytes]) -> Any:
    if len(argv) > 3:
        raise errors.wrong_subcommand(argv)
    count = SLOWLOG_DEFAULT_COUNT if len(argv) == 2 else parse.integer_in(argv[2], -1, (1 << 31) - 1, _BAD_COUNT)
    return [
        [entry.id, entry.time_s, entry.duration_us, entry.argv, entry.client_address, entry.client_name]
        for entry in context.node.recorder.slowlog.entries(None if count == -1 else count)
    ]


@_slowlog(
    "SLOWLOG LEN", 2, since="2.2.12", summary="Count the slow log entries",
    tips=("request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"),
)  # fmt: skip
def slowlog_len(context: SessionContext, argv: list[bytes]) -> Any:
    return len(context.node.recorder.slowlog)


@_slowlog(
    "SLOWLOG RESET", 2, since="2.2.12", summary="Clear the slow log",
    tips=("request_policy:all_nodes", "response_policy:all_succeeded"),
)  # fmt: skip
def slowlog_reset(context: SessionContext, argv: list[bytes]) -> Any:
    context.node.recorder.slowlog.clear()
    return OK


container("LATENCY", -2, group="server", since="2.8.13", summary="Inspect latency spikes", help_since="2.8.13")


@_latency("LATENCY LATEST", 2, since="2.8.13", summary="Show the newest and the worst sample of every event")
def latency_latest(context: SessionContext, argv: list[bytes]) -> Any:
    return [
        [name.encode(), event.samples[-1].time_s, event.samples[-1].latency_ms, event.worst_ms]
        for name, event in sorted(context.node.recorder.latency.events.items())
    ]


@_latency("LATENCY HISTORY", 3, since="2.8.13", summary="Show the samples of an event", syntax="event")
def latency_history(context: SessionContext, argv: list[bytes]) -> Any:
    event = context.node.recorder.latency.events.get(argv[2].decode("latin-1"))
    return [] if event is None else [[sample.time_s, sample.latency_ms] for sample in event.samples]


@_latency("LATENCY GRAPH", 3, since="2.8.13", summary="Draw the samples of an event", syntax="event")
def latency_graph(context: SessionContext, argv: list[bytes]) -> Any:
    name = argv[2].decode("latin-1")
    event = context.node.recorder.latency.events.get(name)
    if event is None:
        raise CommandError(f"ERR No samples available for event '{name}'")
    return Verbatim("txt", graph(name, event, context.node.now_ms // 1000).encode("latin-1"))


@command(
    "LATENCY HISTOGRAM", -2, "admin noscript loading stale", group="server", since="7.0.0",
    summary="Return latency histograms for the given commands, or all",
    tips=("nondeterministic_output", "request_policy:all_nodes", "response_policy:special"), syntax="[command...]",
)  # fmt: skip
def latency_histogram(context: SessionContext, argv: list[bytes]) -> Any:
    table = context.node.table
    named = [declared for name in argv[2:] if (declared := table.find(name)) is not None]
    return Map(
        [
            (each.name.encode(), Map([(b"calls", each.calls), (b"histogram_usec", Map(histogram(each)))]))
            for each in called(named if len(argv) > 2 else table)
        ]
    )


@command(
    "LATENCY RESET", -2, "admin noscript loading stale", group="server", since="2.8.13",
    summary="Clear the samples of the given events, or all",
    tips=("request_policy:all_nodes", "response_policy:all_succeeded"), syntax="[event...]", traits="in_place",
)  # fmt: skip
def latency_reset(context: SessionContext, argv: list[bytes]) -> Any:
    return context.node.recorder.latency.reset([name.decode("latin-1") for name in argv[2:]])


@_latency("LATENCY DOCTOR", 2, since="2.8.13", summary="Diagnose latency spikes")
def latency_doctor(context: SessionContext, argv: list[bytes]) -> Any:
    threshold = context.node.settings.latency_monitor_threshold
    events = context.node.recorder.latency.events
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
