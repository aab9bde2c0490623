"""`redraft backup --to DIR`, `redraft backup list DIR`, `redraft backup verify DIR`.

Exit status: 0 success; 1 failure or a corrupt backup; 2 usage error; 3 no node is reachable; 4 a node rejected a
command.
"""

from __future__ import annotations

import argparse
import json
import sys
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec import UNSET

from redraft.cli.backup import legacy
from redraft.cli.backup.capture import BackupWriter
from redraft.cli.backup.continuous import BackupScheduler, Reporter
from redraft.cli.backup.coverage import Coverage, coverage
from redraft.cli.backup.records import Backup
from redraft.cli.backup.source import Source
from redraft.cli.backup.standby_data import describe_standby, maybe_format_complete, maybe_source_complete_ms
from redraft.cli.backup.store import Store, opened
from redraft.cli.common.client import Connector, add_node_options, credentials_of, tls_of
from redraft.cli.common.offline import format_time
from redraft.cli.common.parser import Parser
from redraft.cli.common.progress import ProgressLine, bar
from redraft.cli.common.tables import size
from redraft.common.plural import counted
from redraft.errors import UserError

DEFAULT_HOURS = 24
VERBS = {
    "list": "List the backups and the times that each can restore.",
    "verify": "Check every file and log entry that the backups need.",
}
"""These have standalone parsers: as subparsers they would require `--to`."""


def build_parser() -> Parser:
    """The argument parser of `redraft backup`."""
    parser = Parser(
        prog="redraft backup",
        description=(
            "Take an incremental backup of a running cluster. `redraft backup list DIR` lists backups, `redraft "
            "backup verify DIR` checks them, and `redraft restore` restores one."
        ),
        examples=(
            "redraft backup --to backups -a localhost:7001",
            "redraft backup --to s3://bucket/redraft --follow --keep 7",
        ),
    )
    parser.add_argument(
        "--to", required=True, metavar="DIR",
        help="the backup directory (created if missing), or s3://BUCKET[/PREFIX]",
    )  # fmt: skip
    parser.add_argument("--keep", type=_count, default=0, metavar="N", help="remove all but the last N backups")
    parser.add_argument(
        "--limit", type=_amount, default=0, metavar="MB", help="limit the copy rate, in megabytes per second"
    )
    parser.add_argument(
        "--follow", action="store_true",
        help="archive the log until Ctrl-C, for point-in-time restore",
    )  # fmt: skip
    parser.add_argument(
        "--every", type=_amount, metavar="HOURS",
        help="with --follow: the interval between backups (default: 24)",
    )  # fmt: skip
    add_node_options(parser)
    parser.add_argument("--json", action="store_true", help="print one JSON object per backup")
    return parser


def run(words: list[str]) -> int:
    """Run `redraft backup` and return the exit status. Raises UserError, StorageError."""
    if words[:1] == ["list"]:
        return _list(words[1:])
    if words[:1] == ["verify"]:
        return _verify(words[1:])
    parser = build_parser()
    options = parser.parse_args(words)
    if options.every is not None and not options.follow:
        parser.error("--every needs --follow")
    connector = Connector(options.node_address, credentials_of(options), tls_of(parser, options), needs_member=True)
    with opened(options.to, create=True) as store:
        writer, reporter = BackupWriter(Source(connector), store, options.limit * 1e6), _Reporter(as_json=options.json)
        scheduler = BackupScheduler(store, Source(connector), writer, reporter, keep=options.keep)
        try:
            if options.follow:
                scheduler.follow((DEFAULT_HOURS if options.every is None else options.every) * 3600)
            else:
                scheduler.take()
        except BrokenPipeError:
            raise UserError("stopped, because standard output was closed") from None
        finally:
            reporter.line.clear()
    return 0


class _Reporter(Reporter):
    """Reports a backup's progress as text, or as JSON with `as_json`."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._last_trouble = ""
        self.line = ProgressLine(prints_when_piped=True)

    def on_copying(self, shard: int, done: int, total: int) -> None:
        percent = 100 * done // max(1, total)
        self.line.show(f"shard {shard} {bar(percent)} {percent} %, {size(done)} of {size(total)}")

    def on_taken(self, backup: Backup, copied: int, seconds: float) -> None:
        self.line.clear()
        if self._as_json:
            print(json.dumps({**_backup_fields(backup), "copied": copied, "seconds": round(seconds, 1)}), flush=True)
        else:
            text = f"backup {backup.name}: {size(backup.size())}, {size(copied)} of it new, in {seconds:.1f} s"
            if isinstance(backup.source_complete_ms, int):
                text += f"; {describe_standby(backup.source_complete_ms)}"
            print(text, flush=True)

    def on_archived(self, until_ms: int, count: int, trouble: str) -> None:
        self.on_waiting(trouble)
        if until_ms:
            self.line.show(f"archived until {format_time(until_ms)}, {count} new entries")

    def on_gap(self, message: str) -> None:
        self.on_waiting(message)

    def on_waiting(self, message: str) -> None:
        if message and message != self._last_trouble:
            self.line.say(f"redraft: {message}")
        self._last_trouble = message


def _count(word: str) -> int:
    if not word.isdecimal() or not int(word):
        raise argparse.ArgumentTypeError(f"expected a whole number of at least 1, not {word!r}")
    return int(word)


def _amount(word: str) -> float:
    with suppress(ValueError):
        if float(word) >= 0:
            return float(word)
    raise argparse.ArgumentTypeError(f"expected a number that is not negative, not {word!r}")


def _backup_fields(backup: Backup, inspected_ms: int | None = None) -> dict[str, Any]:
    """`inspected_ms` is an `_Inspected.source_ms`, for a standby's manifest that does not have that time."""
    source_ms = inspected_ms if backup.source_complete_ms is UNSET else backup.source_complete_ms
    time_ms = backup.time_ms()
    return {
        "backup": backup.name,
        "until": format_time(time_ms) if source_ms is None else maybe_format_complete(min(time_ms, source_ms)),
        "shards": len(backup.shards),
        "bytes": backup.size(),
        "cluster": backup.cluster,
    }


def build_verb_parser(verb: str) -> Parser:
    """The argument parser of one of `VERBS`."""
    parser = Parser(
        prog=f"redraft backup {verb}", description=VERBS[verb], examples=(f"redraft backup {verb} backups",)
    )
    parser.add_argument("dir", help="the backup directory, or s3://BUCKET[/PREFIX]")
    parser.add_argument("--json", action="store_true", help="print one JSON object per backup")
    return parser


class _Inspected(NamedTuple):
    """What a backup can restore."""

    covered: Coverage
    source_ms: int | None
    """If it ends with a standby's data, the time up to which that has its source's writes, or 0."""


def _inspect(location: str, *, checksums: bool) -> tuple[list[_Inspected], list[str]]:
    """All backups, oldest first, and the corrupt manifests. Raises UserError."""
    line, found = ProgressLine(), list[_Inspected]()
    with opened(location) as store:
        backups, corrupt = store.catalog()
        for covered in coverage(store, backups, checksums=checksums):
            found.insert(0, _Inspected(covered, _maybe_source_ms(store, covered)))
            line.show(f"checked {len(found)} of {counted(len(backups), 'backup', grouped=False)}")
    line.clear()
    for key in corrupt:
        print(f"redraft: the manifest {key} is corrupt", file=sys.stderr)
    return found, corrupt


def _maybe_source_ms(store: Store, covered: Coverage) -> int | None:
    if covered.corrupt_files:
        return None
    source_ms = maybe_source_complete_ms(store, covered, may_download=False)
    return None if source_ms is None else min(source_ms, covered.until_ms)


def _fields(covered: Coverage, source_ms: int | None) -> dict[str, Any]:
    complete_ms = covered.until_ms if source_ms is None else source_ms
    return {
        "restorable-from": format_time(covered.from_ms) if covered.includes(covered.from_ms) else None,
        "restorable-until": None if covered.corrupt_files else format_time(covered.until_ms),
        "complete-until": None if covered.corrupt_files else maybe_format_complete(complete_ms),
        "standby": source_ms is not None,
        "problems": covered.problems,
    }


def _range(covered: Coverage, source_ms: int | None) -> str:
    if covered.corrupt_files:
        return "not restorable"
    if covered.includes(covered.from_ms):
        start = f"from {format_time(covered.from_ms)} " if covered.from_ms else ""
        text = f"restorable {start}until {format_time(covered.until_ms)}"
    elif source_ms is None:
        text = f"not point-in-time consistent, but has all writes until {format_time(covered.until_ms)}"
    else:
        text = "not point-in-time consistent"
    return text if source_ms is None else f"{text}; {describe_standby(source_ms)}"


def _list(words: list[str]) -> int:
    options = build_verb_parser("list").parse_args(words)
    found, _ = _inspect(options.dir, checksums=False)
    for covered, source_ms in found:
        backup, count = covered.backup, len(covered.copies)
        if options.json:
            print(json.dumps({**_backup_fields(backup, source_ms), "shards": count, **_fields(covered, source_ms)}))
            continue
        shards = f"{count} shard{'s' * (count > 1)}"
        print(f"{backup.name}  {size(backup.size()):>9}  {shards}  {_range(covered, source_ms)}")
        for problem in covered.problems:
            print(f"redraft: backup {backup.name} is corrupt: {problem}", file=sys.stderr)
    if not found:
        print(f"redraft: there is no backup in {options.dir}", file=sys.stderr)
    return 0


def _verify(words: list[str]) -> int:
    options = build_verb_parser("verify").parse_args(words)
    found, corrupt = _inspect(options.dir, checksums=True)
    if not found:
        raise UserError(f"there is no backup in {options.dir}")
    for covered, source_ms in found:
        name = covered.backup.name
        if options.json:
            print(json.dumps({"backup": name, "damaged": covered.corrupt_files, **_fields(covered, source_ms)}))
        elif covered.problems:
            print(f"{name}  damaged: {'; '.join(covered.problems)} ({_range(covered, source_ms)})")
        else:
            print(f"{name}  intact" + ("" if source_ms is None else f"; {describe_standby(source_ms)}"))
        if not covered.backup.chain:
            print(f"redraft: backup {name} was {legacy.CAVEAT}", file=sys.stderr)
    if any(covered.corrupt_files for covered, _ in found):
        print("redraft: delete the corrupt files: the next backup copies them again", file=sys.stderr)
    return int(bool(corrupt) or any(covered.problems for covered, _ in found))
