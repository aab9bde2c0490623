"""The HOTKEYS subcommands. They cover one node, all processes at a shared port, or all members at a gateway."""

from __future__ import annotations

from functools import partial
from types import NoneType
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.gather import CHANGE, node_operation
from redraft.node.stats.hot_key_tracker import HotKeyReport
from redraft.resp.reply import OK, Map
from redraft.shard.hot_keys import HotKeyOptions, merge_metrics
from redraft.slots import ranges_of

_ACTIVE = "ERR hotkey tracking session already in progress"
_STOP_FIRST = "ERR hotkey tracking session in progress, stop tracking first"

_hotkeys = partial(
    command, flags="admin noscript", group="server", since="8.6.0", tips=("request_policy:special",),
    traits="after_replies while_unconfirmed",
)  # fmt: skip

container("HOTKEYS", -2, group="server", since="8.6.0", summary="Find the most expensive keys", help_since="8.6.1")


def _parse_metrics(words: list[bytes]) -> list[bytes]:
    if len(words) < 2 or words[0].lower() != b"metrics":
        raise CommandError("ERR METRICS parameter is required")
    count = parse.integer_in(words[1], 1, 2, "ERR METRICS count must be > 0 and <= 2")
    metrics = [word.upper() for word in words[2 : 2 + count]]
    if len(metrics) < count:
        raise CommandError("ERR METRICS count does not match number of metric types provided")
    if not {b"CPU", b"NET"}.intersection(metrics):
        raise CommandError("ERR METRICS no valid metrics passed. Supported: CPU|NET")
    if len(set(metrics)) < count:
        raise CommandError(f"ERR METRICS {metrics[0].decode()} defined more than once!")
    return metrics


def _parse_slots(words: list[bytes]) -> frozenset[int]:
    count = parse.integer_in(words[0], 1, SLOT_COUNT, f"ERR SLOTS count must be between 1 and {SLOT_COUNT}")
    if len(words) <= count:
        raise CommandError("ERR not enough slot numbers provided")
    slots = {
        parse.integer_in(word, 0, SLOT_COUNT - 1, "ERR Invalid or out of range slot") for word in words[1 : 1 + count]
    }
    if len(slots) < count:
        raise CommandError("ERR duplicate slot number")
    return frozenset(slots)


def _parse_options(words: list[bytes]) -> HotKeyOptions:
    options = HotKeyOptions(_parse_metrics(words))
    position = 2 + len(options.metrics)
    while position + 1 < len(words):
        option, value = words[position].lower(), words[position + 1]
        if option == b"count":
            options.count = parse.integer_in(value, 1, 64, "ERR COUNT must be between 1 and 64")
        elif option == b"duration":
            options.duration_s = parse.integer_in(value, 1, 1_000_000, "ERR DURATION must be between 1 and 1000000")
        elif option == b"sample":
            options.sample_ratio = parse.integer_in(value, 1, (1 << 31) - 1, "ERR SAMPLE ratio must be positive")
        elif option == b"slots":
            if options.slots:
                raise CommandError("ERR SLOTS parameter already specified")
            options.slots = _parse_slots(words[position + 1 :])
            position += len(options.slots)
        else:
            break
        position += 2
    if position < len(words):
        raise CommandError(errors.SYNTAX)
    return options


@_hotkeys(
    "HOTKEYS START", -2, summary="Start measuring the time and traffic of each key",
    syntax="metrics={METRICS count [CPU] [NET]} [COUNT k:integer] [DURATION seconds] [SAMPLE ratio:integer] "
    "slots=[SLOTS {count slot...}]",
)  # fmt: skip
def hotkeys_start(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather_from_data(
        _start, _parse_options(argv[2:]), lambda done: OK if all(done) else CommandError(_ACTIVE)
    )


@node_operation("hotkeys-start", HotKeyOptions, bool, CHANGE)
def _start(node: Node, options: HotKeyOptions) -> bool:
    return node.stats.recorder.hot_keys.start(options)


@_hotkeys("HOTKEYS STOP", 2, summary="Stop measuring and keep the result")
def hotkeys_stop(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather_from_data(_stop, None, lambda done: OK if any(done) else None)


@node_operation("hotkeys-stop", NoneType, bool, CHANGE)
def _stop(node: Node, request: None) -> bool:
    return node.stats.recorder.hot_keys.stop()


@_hotkeys("HOTKEYS RESET", 2, summary="Discard the result")
def hotkeys_reset(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather_from_data(_reset, None, lambda done: OK if all(done) else CommandError(_STOP_FIRST))


@node_operation("hotkeys-reset", NoneType, bool, CHANGE)
def _reset(node: Node, request: None) -> bool:
    return node.stats.recorder.hot_keys.reset()


@_hotkeys(
    "HOTKEYS GET", 2, summary="Report the most expensive keys of the current or last run",
    tips=("nondeterministic_output", "request_policy:special", "response_policy:special"),
)  # fmt: skip
def hotkeys_get(context: SessionContext, argv: list[bytes]) -> Any:
    return context.gather_from_data(_reports, None, lambda parts: _format([each for part in parts for each in part]))


@node_operation("hotkeys-get", NoneType, list[HotKeyReport])
def _reports(node: Node, request: None) -> list[HotKeyReport]:
    report = node.stats.recorder.hot_keys.report()
    return [] if report is None else [report]


def _format(reports: list[HotKeyReport]) -> Any:
    if not reports:
        return None
    options = reports[0].options
    cpu = merge_metrics([each.cpu for each in reports], options.count)
    net = merge_metrics([each.net for each in reports], options.count)
    has_cpu, has_net, has_slots = b"CPU" in options.metrics, b"NET" in options.metrics, bool(options.slots)
    has_samples = has_slots and options.sample_ratio > 1
    fields: list[tuple[bool, bytes, Any]] = [
        (True, b"tracking-active", int(any(each.is_active for each in reports))),
        (True, b"sample-ratio", options.sample_ratio),
        (
            True,
            b"selected-slots",
            [sorted(set(ends)) for ends in ranges_of(sorted(options.slots) or range(SLOT_COUNT))],
        ),
        (has_samples, b"sampled-commands-selected-slots-us", cpu.sampled // 1000),
        (has_slots, b"all-commands-selected-slots-us", cpu.selected // 1000),
        (True, b"all-commands-all-slots-us", cpu.total // 1000),
        (has_samples, b"net-bytes-sampled-commands-selected-slots", net.sampled),
        (has_slots, b"net-bytes-all-commands-selected-slots", net.selected),
        (True, b"net-bytes-all-commands-all-slots", net.total),
        (True, b"collection-start-time-unix-ms", min(each.started_unix_ms for each in reports)),
        (True, b"collection-duration-ms", max(each.duration_ms for each in reports)),
        (has_cpu, b"total-cpu-time-user-ms", sum(each.user_ms for each in reports)),
        (has_cpu, b"total-cpu-time-sys-ms", sum(each.system_ms for each in reports)),
        (has_net, b"total-net-bytes", net.sampled),
        (has_cpu, b"by-cpu-time-us", [item for key, cost in cpu.by_key.items() for item in (key, cost // 1000)]),
        (has_net, b"by-net-bytes", [item for pair in net.by_key.items() for item in pair]),
    ]
    return [Map((name, value) for is_shown, name, value in fields if is_shown)]
