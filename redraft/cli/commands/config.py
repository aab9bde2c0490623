"""`redraft config get|set|unset`: read and change settings on all nodes.

A change is one CONFIG SET per node, after which the shared settings are stored in the cluster. All connections are
opened and all old values read before the first change, because it may replace the password, and with `--processes` it
also reaches other nodes.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import sys
from contextlib import suppress
from enum import StrEnum
from itertools import chain
from typing import Any

import msgspec

from redraft.cli.common.client import Connector, RefusedError, add_node_options, credentials_of, pairs, tls_of
from redraft.cli.common.member_connections import Member, connect_members
from redraft.cli.common.parser import Parser
from redraft.cli.common.tables import format_cell, format_gateways, format_table
from redraft.cluster.agreement import gateway_reports, name_reporters, not_for_gateways
from redraft.cluster.reports import NodeReport
from redraft.cluster.view import GatewaySummary
from redraft.common.addresses import REDACTED, redact
from redraft.common.spelling import did_you_mean
from redraft.config.file import quote
from redraft.config.options import BY_NAME
from redraft.config.redaction import resembles_secret
from redraft.config.scalar_types import Secret
from redraft.config.sharing import CLUSTER_ONLY, SHARED
from redraft.config.unknown_options import nearest_option
from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, UserError

EXIT_INCOMPLETE = 1
PER_NODE = frozenset({
    "announce-address", "await-cluster", "bind", "bootstrap", "dir", "http-port", "initial-cluster", "initial-shards",
    "join", "logfile", "node-id", "pidfile", "port", "rejoin", "replicas", "shared-port", "tls-port", "unixsocket",
    "zone", "tls-cert-file", "tls-key-file", "tls-client-cert-file", "tls-client-key-file", "sentinel-port",
})  # fmt: skip
"""Settings that identify a node or tell how it was created, and are expected to differ."""
SECRETS = frozenset({"cluster-secret", "cluster-secret-accepted"})


class Outcome(StrEnum):
    """The effect of `config set` on one node."""

    UNCHANGED = "unchanged"
    CHANGED = "changed"
    PENDING = "pending"
    SAVED = "saved"
    REVERTED = "reverted"
    UNKNOWN = "unknown"


def build_parser() -> Parser:
    """The argument parser of `redraft config`."""
    get_examples = ("redraft config get 'maxmemory*' -a 10.0.0.1:6379", "redraft config get --diff")
    set_examples = (
        "redraft config set replicas 3",
        "redraft config set maxmemory 4gb --rewrite",
        "redraft config set requirepass --stdin < FILE",
    )
    parser = Parser(
        prog="redraft config", description="Read or change settings on all nodes.", examples=get_examples + set_examples
    )
    verbs = parser.add_subparsers(dest="verb", required=True)
    get = verbs.add_parser("get", help="show settings and where they differ", examples=get_examples)
    get.add_argument("patterns", nargs="*", metavar="PATTERN", help="a name or glob pattern (default: all settings)")
    get.add_argument("--diff", action="store_true", help="show only unexpected differences; exit with 1 if any exist")
    get.add_argument("--show-secrets", action="store_true", help="print passwords instead of asterisks")
    set_ = verbs.add_parser("set", help="change settings; revert them if a node refuses", examples=set_examples)
    set_.add_argument("changes", nargs="+", metavar="NAME VALUE", help="a setting and its new value")
    set_.add_argument("--stdin", action="store_true", help="read the last value from standard input")
    set_.add_argument("--rewrite", action="store_true", help="also save each node's configuration file")
    set_.add_argument("--skip-unreachable", action="store_true", help="proceed even if some nodes cannot be queried")
    unset = verbs.add_parser(
        "unset", help="remove shared settings from the cluster", examples=("redraft config unset auto-split",)
    )
    unset.add_argument("names", nargs="+", metavar="NAME", help="a setting that redraft table lists")
    for verb in (get, set_, unset):
        verb.add_argument("--json", action="store_true", help="print JSON")
        add_node_options(verb)
    return parser


def run(words: list[str]) -> int:
    """Run `redraft config` and return the exit status. Raises UserError."""
    parser = build_parser()
    options, unknown = parser.parse_known_args(words)
    if unknown:  # any argument of `set` may be a password
        hint = "keep names and values together, after -- if a value starts with a dash"
        parser.error(f"unrecognized arguments: {hint if options.verb == 'set' else ' '.join(unknown)}")
    if options.verb == "set":
        if (len(options.changes) + options.stdin) % 2:
            parser.error("each setting needs one value; quote a value that has spaces")
        if options.stdin:
            if not (value := sys.stdin.readline().rstrip("\r\n")):
                parser.error("standard input has no value")  # a missing secret must not clear the password
            options.changes.append(value)
    tls = tls_of(parser, options)
    with connect_members(Connector(options.node_address, credentials_of(options), tls), tls) as members:
        return {"get": _get, "set": _set, "unset": _unset}[options.verb](members, options)


def _read(members: list[Member], patterns: list[str]) -> dict[int, dict[str, str]]:
    """Return the matching settings of each node that answers. Raises UserError if none does."""
    found = {}
    for member in members:
        if (reply := member.call("CONFIG", "GET", *map(str.lower, patterns))) is not None:
            words = list(map(os.fsdecode, reply))
            found[member.id] = dict(zip(words[::2], words[1::2], strict=True))
    if not found:
        raise next(member.error for member in members if member.error)
    return found


def _reports(members: list[Member]) -> list[NodeReport]:
    """The members' reports, where their version and the user's rights allow. No other command may follow, since it
    could get a late reply."""
    found = []
    for client in filter(None, (member.client for member in members)):
        with suppress(UserError):
            found.append(msgspec.json.decode(client("REDRAFT", "REPORT"), type=NodeReport))
    return found


def _gateways_by_value(name: str, gateways: list[NodeReport]) -> dict[str | None, list[str]]:
    option, groups = BY_NAME[name], dict[str | None, list[str]]()
    for each in gateways:
        if each.settings is not None:
            value = each.shown_settings.get(option.name, option.kind.show(option.default_value))
            groups.setdefault(value, []).append(each.address)
    return groups


def _name_outdated_gateways(reports: list[NodeReport]) -> list[str]:
    """Warn of the gateways that are not known to have a member's secrets, and return their addresses.

    Members do not pass a secret on: it would reach everyone who has connected with the one that it replaces.
    """
    current = {each.key_ids for each in reports if each.key_ids}
    outdated = [each for each in gateway_reports(reports) if each.key_ids not in current]
    advice = "use CONFIG SET there, or restart it with the new values"
    if known := [each for each in outdated if each.key_ids]:
        _warn(f"{name_reporters(known)} still needs the members' secrets; {advice}")
    if unknown := [each for each in outdated if not each.key_ids]:
        _warn(f"{name_reporters(unknown)} did not report, and may still need the members' secrets; {advice}")
    return [each.address for each in outdated]


def _get(members: list[Member], options: argparse.Namespace) -> int:
    by_node = _read(members, options.patterns or ["*"])
    names = sorted({*chain.from_iterable(by_node.values())})
    if not names:
        typed = " ".join(_safe_name(pattern, options.patterns) for pattern in options.patterns)
        suggestion = next(filter(None, map(_suggest, options.patterns)), "")
        raise UserError(f"no setting matches {typed}{suggestion}", exit_code=EXIT_REFUSED)
    for pattern in options.patterns:
        if pattern.lower() not in names and (suggestion := _suggest(pattern)):
            _warn(f"no setting matches {_safe_name(pattern, options.patterns)}{suggestion}")
    reports = _reports(members)
    gateways, compared = gateway_reports(reports), SHARED - not_for_gateways(reports)
    settings: list[dict[str, Any]] = []
    for name in names:
        groups: dict[str | None, list[int]] = {}
        for node, values in by_node.items():
            groups.setdefault(values.get(name), []).append(node)
        at_gateways = _gateways_by_value(name, gateways) if _canonical(name) in compared else {}
        groups |= {value: [] for value in at_gateways if value not in groups}
        is_expected = name in PER_NODE and name not in options.patterns
        if not options.diff or (len(groups) > 1 and not is_expected):
            shown = [
                {"value": value if options.show_secrets else _mask(name, value), "nodes": nodes}
                | ({"gateways": at_gateways.get(value, [])} if at_gateways else {})
                for value, nodes in groups.items()
            ]
            settings.append({"name": name, "differs": len(groups) > 1, "values": shown})
    listed = msgspec.to_builtins([*map(GatewaySummary.of, gateways)])
    if options.json:
        print(json.dumps({"settings": settings, "nodes": list(map(_describe, members)), "gateways": listed}))
    else:
        print("\n".join(_format_settings(settings, len(members))) or "no differences")
        if listed and not (options.diff or options.patterns):
            print("", *format_gateways(listed), sep="\n")
    if SECRETS.intersection(names):
        _name_outdated_gateways(reports)
    has_failed = _report_errors(members)
    return EXIT_INCOMPLETE if has_failed or (options.diff and settings) else 0


def _format_settings(settings: list[dict[str, Any]], member_count: int) -> list[str]:
    has_gateways = any(each["differs"] and "gateways" in each["values"][0] for each in settings)
    rows = [
        {
            "setting": setting["name"],
            "nodes": "all" if len(group["nodes"]) == member_count else group["nodes"] or None,
            **({"gateways": _gateway_cell(setting, group)} if has_gateways else {}),
            "value": ("(unsupported)" if group["value"] is None else quote(group["value"]))
            + ("  (differs)" if setting["differs"] else ""),
        }
        for setting in settings
        for group in setting["values"]
    ]
    return format_table(rows)


def _gateway_cell(setting: dict[str, Any], group: dict[str, Any]) -> object:
    if not group.get("gateways"):
        return None
    return group["gateways"] if setting["differs"] else "all"


def _mask(name: str, value: str | None) -> str | None:
    if not value:
        return value
    if name in BY_NAME and isinstance(BY_NAME[name].kind, Secret):
        return REDACTED
    return redact(value) if "://" in value else value


def _set(members: list[Member], options: argparse.Namespace) -> int:
    previous = _read(members, options.changes[::2])
    outcomes = {member.id: Outcome.UNCHANGED for member in members}
    targets = [member for member in members if member.id in previous]
    changes = [*zip(options.changes[::2], options.changes[1::2], strict=True)]
    local = [word for pair in changes if _canonical(pair[0]) not in CLUSTER_ONLY for word in pair]
    if not local:  # a majority suffices, and the others learn of it when they return
        for member in members:
            member.error = None
        outcome = _store(targets[0], changes, is_saved=False)
        elsewhere = Outcome.PENDING if outcome is Outcome.CHANGED else outcome
        outcomes = {node: outcome if node in previous else elsewhere for node in outcomes}
        status = EXIT_REFUSED if outcome is Outcome.UNCHANGED else EXIT_INCOMPLETE
    elif len(targets) < len(members) and not options.skip_unreachable:
        failure = next(member.error for member in members if member.error)
        print("redraft: nothing was changed; use --skip-unreachable to change the other nodes", file=sys.stderr)
        status = failure.exit_code
    else:
        outcomes |= _apply(targets, local, previous)
        is_applied = not any(member.error for member in targets)
        is_stored = is_applied and _store(targets[0], changes, is_saved=options.rewrite) is Outcome.CHANGED
        if options.rewrite and is_applied:
            stored = _shared(changes) if is_stored else {}
            outcomes |= {member.id: Outcome.SAVED for member in targets if _rewrite(member, stored)}
        status = EXIT_REFUSED if {*outcomes.values()} <= {Outcome.UNCHANGED, Outcome.REVERTED} else EXIT_INCOMPLETE
    for member in members:
        if isinstance(member.error, RefusedError):
            member.error = _explain_unknown(member.error, options.changes[::2], options.changes)
    names, outdated = {_canonical(name) for name, _ in changes}, []
    if names & {*SECRETS, "requirepass"} and {*outcomes.values()} & {Outcome.CHANGED, Outcome.SAVED}:
        outdated = _name_outdated_gateways(_reports(targets))
    if "cluster-secret-accepted" in names and Outcome.CHANGED in outcomes.values():
        _warn("a restart would undo this step; save it in each node's configuration before the next one")
    if options.json:
        nodes = [{**_describe(member), "result": outcomes[member.id]} for member in members]
        print(json.dumps({"nodes": nodes, "outdated-gateways": outdated}))
    else:
        rows = [{"node": member.id, "address": member.address, "result": outcomes[member.id]} for member in members]
        print("\n".join(format_table(rows)))
    return status if _report_errors(members) else 0


def _unset(members: list[Member], options: argparse.Namespace) -> int:
    if (client := next((each.client for each in members if each.client is not None), None)) is None:
        raise next(member.error for member in members if member.error)
    try:
        client("REDRAFT", "UNCONFIGURE", *options.names)
    except RefusedError as error:
        raise _explain_unknown(error, options.names, options.names) from None
    text = f"removed {', '.join(options.names)}; a node's own configuration still applies"
    print(json.dumps({"removed": options.names}) if options.json else text)
    return 0


def _suggest(name: str) -> str:
    """The suffix of an error that suggests a setting; empty for a known name or a pattern. The nodes decide whether a
    name is valid, since they may be newer than this command."""
    is_pattern = any(char in name for char in "*?[")
    return "" if is_pattern or name.lower() in BY_NAME else did_you_mean(nearest_option(name))


def _safe_name(unknown: str, words: list[str]) -> str:
    """An unknown name as a message may quote it. If any of the command's `words` is about a password, the name may be a
    misplaced part of that."""
    return REDACTED if any(resembles_secret(word.lower()) for word in words) else unknown


def _explain_unknown(error: UserError, names: list[str], words: list[str]) -> UserError:
    """If a node's refusal quotes one of `names` that is unknown, make it safe to print and add a suggestion."""
    for name in names:
        quoted = re.search(re.escape(f"'{name}'"), str(error), re.IGNORECASE)
        if quoted and name.lower() not in BY_NAME:
            text = str(error).replace(quoted[0], f"'{_safe_name(name, words)}'")
            return UserError(text + _suggest(name), error.exit_code)
    return error


def _canonical(name: str) -> str:
    return BY_NAME[name.lower()].name if name.lower() in BY_NAME else name


def _shared(changes: list[tuple[str, str]]) -> dict[str, str]:
    return {_canonical(name): value for name, value in changes if _canonical(name) in {*SHARED, *CLUSTER_ONLY}}


def _rewrite(member: Member, stored: dict[str, str]) -> bool:
    """Save a node's file. It would write the `stored` values as its own unless it knows that the cluster has them,
    which it does once it has repeated the change."""
    if stored and member.call("REDRAFT", "CONFIGURE", *chain.from_iterable(stored.items())) is None:
        return False
    return bool(member.call("CONFIG", "REWRITE"))


def _store(member: Member, changes: list[tuple[str, str]], *, is_saved: bool) -> Outcome:
    """Store the shared settings in the cluster. A failure is the member's error, unless all of them are in effect."""
    shared = _shared(changes)
    if not shared or member.client is None:
        return Outcome.UNCHANGED
    try:
        overriding = pairs(member.client("REDRAFT", "CONFIGURE", *chain.from_iterable(shared.items())))
    except UserError as error:
        if is_saved and error.exit_code == EXIT_UNREACHABLE:
            member.error, member.client = error, None  # a late reply would be taken for that of CONFIG REWRITE
        elif shared.keys() & CLUSTER_ONLY:
            member.error = error
        else:
            _warn(f"the change may not be stored in the cluster, so repeat it before nodes restart or join: {error}")
        return Outcome.UNCHANGED if error.exit_code == EXIT_REFUSED and "UNKNOWN" not in str(error) else Outcome.UNKNOWN
    for name, nodes in overriding.items():
        if nodes and (name in CLUSTER_ONLY or not is_saved):
            when = "" if name in CLUSTER_ONLY else " after a restart"
            _warn(f"the configuration of node {format_cell(nodes)} also sets {name}, and wins{when}; remove it there")
    if "replicas" in shared and member.call("CONFIG", "GET", "auto-rebalance") == [b"auto-rebalance", b"no"]:
        _warn("auto-rebalance is off, so run redraft rebalance --only replicas to move the data")
    return Outcome.CHANGED


def _warn(text: str) -> None:
    print(f"redraft: warning: {text}", file=sys.stderr)


def _apply(members: list[Member], changes: list[str], previous: dict[int, dict[str, str]]) -> dict[int, Outcome]:
    """Change the nodes in turn. At the first failure, restore the previous values on those already changed."""
    outcomes = {}
    for position, member in enumerate(members):
        if member.call("CONFIG", "SET", *changes):
            outcomes[member.id] = Outcome.CHANGED
            continue
        if member.client is None:
            outcomes[member.id] = Outcome.UNKNOWN
        for changed in members[:position]:
            if changed.call("CONFIG", "SET", *chain.from_iterable(previous[changed.id].items())):
                outcomes[changed.id] = Outcome.REVERTED
            elif changed.client is None:
                outcomes[changed.id] = Outcome.UNKNOWN
        break
    return outcomes


def _describe(member: Member) -> dict[str, Any]:
    error = None if member.error is None else str(member.error)
    return {"id": member.id, "address": member.address, "error": error}


def _report_errors(members: list[Member]) -> bool:
    """Print the nodes' errors, and return whether there were any."""
    failed = [_describe(member) for member in members if member.error]
    for each in failed:
        print(f"redraft: node {each['id']}: {each['error']}", file=sys.stderr)
    return bool(failed)
