"""`redraft standby`: keep a live copy in another cluster, and fail over to it (docs/reference/standby.md).

Exit status: 0 success; 1 failure, or for `status` a problem; 2 usage error; 3 no node is reachable; 4 a cluster
rejected the request; 5 the outcome is unknown.
"""

from __future__ import annotations

import argparse
import json
from contextlib import closing
from functools import partial

import msgspec

from redraft.cli.common.argument_types import duration
from redraft.cli.common.client import Tls, add_node_options, credentials_of, tls_of
from redraft.cli.common.offline import format_time
from redraft.cli.common.output_file import output_path
from redraft.cli.common.parser import Parser
from redraft.cli.common.tables import format_replication
from redraft.cli.standby.procedures import Procedures, Result
from redraft.cli.standby.remote import Remote
from redraft.common.addresses import parse_endpoints, with_port
from redraft.errors import EXIT_FAILURE, EXIT_OK

MAX_TIMEOUT_SECONDS = 3600
VERBS = {
    "follow": (
        "Make an empty cluster a standby, or change the addresses of its source.",
        "rediss://west1,rediss://west2 -a east1",
    ),
    "status": ("Show a cluster's role, lag and followers. Exit status: 0 healthy, 1 degraded.", "-a east1"),
    "switchover": ("Exchange the roles of a standby and its source, without losing a write.", "-a east1,east2"),
    "promote": ("Make a standby or a fenced cluster writable, even if its source is lost.", "--force -a east1"),
    "rejoin": (
        "Fence the old source after a promotion, and report the writes that only it has.",
        "east1 -a west1 --save lost.resp --discard",
    ),
}
"""The description and the example of each."""


def _addresses(text: str, *, for_nodes: bool = True) -> list[str]:
    try:
        endpoints = parse_endpoints(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    if len({bool(each.tls) for each in endpoints}) > 1 or any(each.database for each in endpoints):
        raise argparse.ArgumentTypeError("the addresses must all have the same scheme, and no database")
    if not for_nodes:
        return [text]
    if any(each.user or each.password for each in endpoints):
        raise argparse.ArgumentTypeError("this address cannot have credentials: set masteruser and masterauth")
    return [each.url if each.tls else each.address for each in endpoints]


def _add_timeout(verb: argparse.ArgumentParser, seconds: float, text: str) -> None:
    text += f" (default: {seconds:g})"
    verb.add_argument("--timeout", type=duration, default=seconds, metavar="SECONDS", help=text)


def build_parser() -> Parser:
    """The argument parser of `redraft standby`."""
    examples = {verb: f"redraft standby {verb} {example}" for verb, (_, example) in VERBS.items()}
    parser = Parser(
        prog="redraft standby",
        description="Keep a live copy in another cluster. -a always names the cluster that is or becomes the standby.",
        examples=(*examples.values(),),
    )
    parser.set_defaults(source=())
    verbs = parser.add_subparsers(dest="verb", required=True)
    follow, status, switchover, promote, rejoin = (
        verbs.add_parser(verb, help=text, description=text, examples=(examples[verb],))
        for verb, (text, _) in VERBS.items()
    )
    for verb, name in ((follow, "SOURCE[,SOURCE]"), (rejoin, "NEW_PRIMARY")):
        verb.add_argument(
            "addresses",
            type=_addresses,
            metavar=name,
            help="nodes of the other cluster, as this one reaches them: HOST:PORT, or rediss://HOST:PORT for TLS",
        )
        verb.add_argument("--discard", action="store_true", help="replace this cluster's data and users by the other's")
        verb.add_argument("--no-wait", action="store_true", help="do not wait until it has caught up")
        _add_timeout(verb, 120.0, "stop waiting after this long without progress")
    rejoin.add_argument("--save", metavar="FILE", help="write the reported writes to a file, for redis-cli --pipe")
    switchover.add_argument(
        "--standby",
        type=_addresses,
        default=(),
        metavar="ADDRESSES",
        help="where the source reaches this cluster (default: those of -a, or else the announced ones)",
    )
    _add_timeout(
        switchover, 30.0, "the limit for catching up, and then for a time without progress while writes are fenced"
    )
    promote.add_argument("--force", action="store_true", help="required: accept that the latest writes may be lost")
    fencing = promote.add_mutually_exclusive_group()
    fencing.add_argument("--no-fence", action="store_true", help="do not contact the source; gateways stay with it")
    for each in (follow, switchover, fencing, rejoin):
        each.add_argument(
            "--source",
            type=partial(_addresses, for_nodes=False),
            default=(),
            metavar="ADDRESSES",
            help="where this command reaches the other cluster, if not as the nodes do; a URL may have credentials",
        )
    for verb in (follow, status, switchover, promote, rejoin):
        verb.add_argument("--json", action="store_true", help="print the result as JSON")
        add_node_options(verb)
    return parser


def run(words: list[str]) -> int:
    """Run `redraft standby` and return the exit status. Raises UserError."""
    parser = build_parser()
    options = parser.parse_args(words)
    if options.verb == "promote" and not options.force:
        parser.error("promote may lose the latest writes, so it needs --force; while the source runs, use switchover")
    if options.verb == "switchover" and options.timeout > MAX_TIMEOUT_SECONDS:
        parser.error(f"--timeout must be at most {MAX_TIMEOUT_SECONDS}")
    # Without --tls, the certificates may still be meant for the other cluster.
    tls = tls_of(parser, options) if options.tls or options.verb in ("follow", "status") else None
    addresses = ",".join(map(with_port, options.node_address.split(",")))
    with closing(Remote(addresses, credentials_of(options), tls)) as here:
        if options.verb == "status":
            return _status(here, as_json=options.json)
        say = (lambda _: None) if options.json else partial(print, flush=True)
        procedures = Procedures(here, Tls(options.cacert, options.cert, options.key), options.source, say)
        try:
            result = _change(procedures, options)
        finally:
            procedures.progress.clear()
    if options.json:
        print(json.dumps(result))
    return EXIT_FAILURE if result.get("failure") else EXIT_OK


def _change(procedures: Procedures, options: argparse.Namespace) -> Result:
    if options.verb == "switchover":
        return procedures.switch_over(options.standby, options.timeout)
    if options.verb == "promote":
        return procedures.promote(fences=not options.no_fence)
    wait_seconds = 0 if options.no_wait else options.timeout
    if options.verb == "follow":
        return procedures.follow(options.addresses, discards=options.discard, wait_seconds=wait_seconds)
    save = None if options.save is None else output_path(options.save)
    return procedures.rejoin(options.addresses, save, discards=options.discard, wait_seconds=wait_seconds)


def _status(here: Remote, *, as_json: bool) -> int:
    problems = (report := here.report()).problems()
    lines = format_replication(report)
    if report.complete_until_ms:
        lines.append(f"it has every write that its source acknowledged until {format_time(report.complete_until_ms)}")
    lines += [f"degraded: {each}" for each in problems] + [f"warning: {each}" for each in report.warnings()]
    print(json.dumps(msgspec.to_builtins(report) | {"wrong": problems}) if as_json else "\n".join(lines))
    return EXIT_FAILURE if problems else EXIT_OK
