"""`redraft import FILE|redis://HOST[:PORT]`: bring what a Redis has saved, or has, to a node or a cluster that runs.

All is read through before anything is written: a damaged file, or one with data of modules, leaves the target
untouched.

Exit status: 0 all is there; 1 the file cannot be read; 2 the command line is wrong; 3 no node answers; 4 the target has
refused something, which is named.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import unquote, urlsplit

from redraft.cli.client import DEFAULT_PORT, NodeClient, Reacher, Tls, add_node_options, tls_of
from redraft.cli.parser import Parser
from redraft.cli.progress import ProgressLine, bar
from redraft.cli.scratch import scratch
from redraft.cli.transfer import report
from redraft.cli.transfer.changing import Changing, marker_name
from redraft.cli.transfer.deadlines import Deadlines
from redraft.cli.transfer.live import LiveImport
from redraft.cli.transfer.loading import KEEP, NOT_ALL, Loading, add_existing, see_that_it_fits
from redraft.cli.transfer.saved import Saved
from redraft.cli.transfer.selection import Selection, add_selection
from redraft.cli.transfer.shards import Shards
from redraft.errors import UserError

SCHEMES = ("redis", "rediss")
"""Without and with TLS."""
SOURCE_PASSWORD = "REDRAFT_SOURCE_AUTH"
SHOWN_CHANGES = 1000
"""Progress is shown each time that this many changes were executed."""


def run(words: list[str]) -> int:
    """Run `redraft import`; the exit status. Raises UserError."""
    parser = Parser(
        prog="redraft import", description="Bring the data of a Redis to a node or a cluster that runs.",
        examples=(
            "redraft import dump.rdb -a localhost:7001",
            "redraft import redis://old-server:6379 -a localhost:7001 --cut-over 120",
        ),
    )  # fmt: skip
    parser.add_argument(
        "source", metavar="SOURCE",
        help="a file of RDB, an append-only file, its manifest or directory; or a Redis that runs, as redis://HOST[:PORT]"
        " or rediss://",
    )  # fmt: skip
    add_node_options(parser)
    add_selection(parser)
    add_existing(parser)
    parser.add_argument("--dry-run", action="store_true", help="only read a file, and tell what is in it")
    parser.add_argument("--json", action="store_true", help="the report as JSON")
    live = parser.add_argument_group("a Redis that runs")
    live.add_argument(
        "--cut-over", type=int, nargs="?", const=60, metavar="SECONDS",
        help="once all is there, have writes to it wait for so long (60), and end: its clients go to the target then."
        " Without that changes are followed until Ctrl-C",
    )  # fmt: skip
    live.add_argument(
        "--scan", action="store_true",
        help="where it takes no replicas, as with many hosts: ask for key after key; what is written meanwhile may be"
        " missed",
    )  # fmt: skip
    live.add_argument("--source-user", default="", metavar="USER", help="for AUTH there")
    live.add_argument(
        "--source-password", default="", metavar="PASSWORD", help=f"better in the environment, as {SOURCE_PASSWORD}"
    )
    for name in ("cacert", "cert", "key"):
        live.add_argument(f"--source-{name}", default="", metavar="FILE", help=f"as --{name}, for rediss://")
    live.add_argument(
        "--spool", metavar="DIR", help="for what cannot be brought at once, by default that of the system"
    )
    options = parser.parse_args(words)
    reach = Reacher(options.node_address, options.password, tls_of(parser, options))
    line = ProgressLine(tells_when_piped=True)
    selection = Selection(options.db, options.match)
    try:
        if "://" in options.source:
            return _import_live(options, _source(parser, options), reach, selection, line)
        return _import_files(options, reach, selection, line)
    finally:
        line.clear()


def _import_files(options: argparse.Namespace, reach: Reacher, selection: Selection, line: ProgressLine) -> int:
    saved = Saved(Path(options.source), selection, lambda part: line.show(f"reading through {_percent(part)}"))
    line.clear()
    told = {"source": options.source, **report.of_saved(saved)}
    if options.dry_run:
        report.tell(told, as_json=options.json)
        return 0
    if saved.commands and options.existing == KEEP:
        raise UserError(
            "redraft: --existing keep is for files of RDB: these commands would change the keys that are kept"
        )
    see_that_it_fits(reach, options.existing, saved.databases, can_keep=not saved.commands)
    shards = Shards(reach)
    loading = Loading(reach, shards, options.existing, line, saved.found.keys.total(), saved.part)
    deadlines, records = Deadlines(), saved.records()
    if saved.commands:
        records = ((database, deadlines.postpone_record(record)) for database, record in records)
    with deadlines.warning_if_broken_off(line.say):
        loading.load(records)
        told |= report.of_loading(loading)
        undone = 0
        if saved.commands:
            changing = Changing(reach, shards, selection, lambda sentence: line.say(f"redraft: {sentence}"))
            for number, change in enumerate(saved.changes()):
                for _, argv in change.commands:
                    deadlines.postpone_command(argv)
                changing.do(change)
                if number % SHOWN_CHANGES == 0:
                    line.show(
                        f"executing {_percent(changing.commands / saved.commands)}, {changing.commands:,} commands"
                    )
            changing.finish()
            changing.close()
            line.show("setting times to live")
            deadlines.restore(reach, saved.databases | changing.databases)
            line.clear()
            told |= report.of_changing(changing)
            undone = changing.undone
    report.tell(told, as_json=options.json)
    return NOT_ALL if loading.refused or undone else 0


def _source(parser: argparse.ArgumentParser, options: argparse.Namespace) -> Callable[[], NodeClient]:
    """A function that connects to the Redis that the command line names; a mistake there ends the process."""
    if options.dry_run:
        parser.error("--dry-run is for files")
    try:
        url = urlsplit(options.source)
        host, port = url.hostname or "", url.port or DEFAULT_PORT
    except ValueError as error:
        parser.error(f"{options.source}: {error}")
    if url.scheme not in SCHEMES or url.path not in ("", "/"):
        parser.error("a Redis is redis://HOST[:PORT] or rediss://HOST[:PORT], and a database of it --db N")
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    options.source = f"{url.scheme}://{address}"  # as it is shown: without a password
    tls = Tls(options.source_cacert, options.source_cert, options.source_key) if url.scheme == SCHEMES[1] else None
    user = options.source_user or unquote(url.username or "")
    password = options.source_password or unquote(url.password or "") or os.environ.get(SOURCE_PASSWORD, "")
    return partial(NodeClient, address, password, tls, user=user)


def _import_live(
    options: argparse.Namespace,
    connect: Callable[[], NodeClient],
    reach: Reacher,
    selection: Selection,
    line: ProgressLine,
) -> int:
    if options.existing == KEEP and not options.scan:
        raise UserError(
            "redraft: --existing keep is for files of RDB and --scan: what follows would change the keys that are kept"
        )
    with scratch("import", options.spool) as directory:
        live = LiveImport(connect, reach, selection, line, directory)
        if options.scan:
            done = live.scan(options.existing)
        else:
            name = marker_name(repr((options.source, options.db, options.match)).encode())
            done = live.run(name, options.existing, options.cut_over)
    report.tell({"source": options.source, **done}, as_json=options.json)
    return NOT_ALL if done["refused"] or done.get("undone") else 0


def _percent(part: float) -> str:
    return f"{bar(int(100 * part))} {100 * part:.0f} %"
