"""Which options a node takes from its cluster, and the recommended defaults.

The order of precedence is: the node's own configuration, the cluster's value, `RECOMMENDED`, the option's default.
Options that describe a machine, secrets, and those that weaken durability or consistency are not shared.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from redraft.config.file import parse_text, quote
from redraft.config.options import BY_NAME, ENCODINGS, OPTIONS, Option
from redraft.config.scalar_types import OptionError
from redraft.errors import UserError

MEMBERS_ONLY = ("redirect", "archive-log")
"""The shared options that a gateway does not take."""
AT_START = ("rename-command", "keep-reply-formats")
"""Those whose new value a node takes only at its next start."""
SHARED = frozenset({
    *MEMBERS_ONLY, *AT_START, "recommended", "databases", "redis-version", "scan-order", "enable-debug-command",
    "advertise-cluster", "on-unknown-outcome", "cluster-require-full-coverage", "sentinel-master-name",
    "notify-keyspace-events", "maxmemory-policy", "once-window", "once-limit", "archive-keep",
    "heartbeat-interval", "election-timeout", "node-stall-timeout", "max-clock-drift",
    "min-replicas-to-write", "min-replicas-max-lag", "auto-split", "auto-split-load", "auto-spread", "auto-rebalance",
    "node-gone-after", "repl-format", "repl-json", "repl-modules",
    *[each.name for each in OPTIONS if each.section == ENCODINGS],
})  # fmt: skip
CLUSTER_ONLY = ("replicas", "recommended")
"""CONFIG SET changes these in the cluster's metadata, not at one node."""
RECOMMENDED = {
    "advertise-cluster": "no",
    "on-unknown-outcome": "close",
    "enable-debug-command": "no",
    "require-bootstrap": "yes",
    "auto-spread": "128mb",
}
_REDIRECT, _ADVERTISE, _RECOMMENDED = (BY_NAME[each] for each in ("redirect", "advertise-cluster", "recommended"))


def awaits_start(option: Option, value: Any) -> bool:
    """Whether a running node must not take a value. As in Redis, no client can enable DEBUG."""
    return option.name in AT_START or (option.name == "enable-debug-command" and value != "no")


def encode(values: Mapping[Option, Any]) -> dict[str, str]:
    """Format the shared options among `values` for the cluster's metadata."""
    return {
        option.name: "\n".join(" ".join(map(quote, words)) for words in option.kind.lines(value))
        for option, value in values.items()
        if option.name in SHARED
    }


def _decode(values: Mapping[str, str]) -> dict[Option, Any]:
    decoded: dict[Option, Any] = {}
    for name, text in values.items():
        with suppress(OptionError, UserError):  # a value that only a later version knows
            option = BY_NAME[name]
            for line in parse_text("".join(f"{name} {each}\n" for each in text.split("\n")), name):
                decoded[option] = option.kind.parse(line.words, decoded.get(option), adding=option in decoded)
    return decoded


def defaults_for(own: Mapping[Option, Any], of_cluster: Mapping[str, str], *, is_gateway: bool) -> dict[Option, Any]:
    """Return the values that replace the defaults of the options which a node does not set itself."""
    taken = SHARED.difference(MEMBERS_ONLY) if is_gateway else SHARED
    found = _decode({name: text for name, text in of_cluster.items() if name in taken})
    if own.get(_RECOMMENDED, found.get(_RECOMMENDED)):
        found = _decode(RECOMMENDED) | found
    if own.get(_ADVERTISE) is False:
        found.pop(_REDIRECT, None)
    elif own.get(_REDIRECT, found.get(_REDIRECT)) == "moved":
        found.pop(_ADVERTISE, None)
    return {option: value for option, value in found.items() if option not in own}


def with_defaults(of_cluster: Mapping[str, str]) -> dict[str, str]:
    """Return all shared options as a member has them that sets none itself."""
    return encode({each: each.default_value for each in OPTIONS} | defaults_for({}, of_cluster, is_gateway=False))
