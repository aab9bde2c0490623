"""`redraft restore --from DIR --dir NEW [--at TIME]`: make a new cluster of a backup. Or, with `--into HOST:PORT`,
bring keys of it to a cluster that runs.

Exit status: 0 it is done; 1 it cannot be done; 2 the command line is wrong; 3 no node answers; 4 the target has refused
something, which is named.
"""

from __future__ import annotations

import argparse
import shutil
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import partial
from itertools import takewhile
from pathlib import Path

import msgspec

from redraft.cli.backup.bucket import opened
from redraft.cli.backup.ends import ends
from redraft.cli.backup.store import Backup, ShardCopy, Store
from redraft.cli.backup.take import ConfigLog
from redraft.cli.client import Reacher, add_access_options, tls_of
from redraft.cli.offline import moment
from redraft.cli.parser import Parser
from redraft.cli.progress import ProgressLine
from redraft.cli.scratch import scratch
from redraft.cli.slot_moves import size
from redraft.cli.transfer import report
from redraft.cli.transfer.live import LiveImport
from redraft.cli.transfer.loading import NOT_ALL, add_existing
from redraft.cli.transfer.selection import Selection, add_selection
from redraft.cli.transfer.served import served
from redraft.errors import DamagedDataError, UserError
from redraft.ids import GroupId, Index
from redraft.raft.messages import Entry, EntryKind
from redraft.server.restoring import RestoredShard, require_empty, restore
from redraft.shard import entry as entries


def run(words: list[str]) -> int:
    """Run `redraft restore`; the exit status. Raises UserError, StorageError."""
    parser = Parser(
        prog="redraft restore",
        description="Make the directory of a node that is a cluster of its own, with all that a backup has. Other nodes"
        " can join it, and it can have other shards (redraft split). Or bring keys of a backup to a cluster that runs.",
        examples=(
            "redraft restore --from backups --at '2026-11-29 12:00:00' --dir restored",
            "redraft restore --from backups --into localhost:7001 --match 'user:*' --existing replace",
        ),
    )
    parser.add_argument(
        "--from", dest="source", required=True, metavar="DIR",
        help="the directory of the backups, or s3://BUCKET[/PREFIX]",
    )  # fmt: skip
    parser.add_argument("--backup", default="", metavar="NAME", help="which one; else the newest that will do")
    parser.add_argument(
        "--at", type=_time, default=None, metavar="TIME",
        help="as of this moment, as in '2026-11-29 12:00:00' (UTC) or 2026-11-29T13:00:00+01:00, if `redraft backup"
        " --follow` was running then; else as much as there is",
    )  # fmt: skip
    where = parser.add_mutually_exclusive_group(required=True)
    where.add_argument("--dir", metavar="NEW", help="the new node's data directory")
    where.add_argument("--into", metavar="HOST[:PORT]", help="any node of a cluster that runs")
    parser.add_argument("--dry-run", action="store_true", help="only tell what would be made or brought")
    into = parser.add_argument_group("into a cluster that runs")
    add_access_options(into)
    add_selection(into)
    add_existing(into)
    into.add_argument("--json", action="store_true", help="the report as JSON")
    options = parser.parse_args(words)
    if options.dir:
        _make(options, Path(options.dir), print, only_looks=options.dry_run)
        print("nothing was made" if options.dry_run else f"start it with: redraft server --dir {options.dir}")
        return 0
    reach = Reacher(options.into, options.password, tls_of(parser, options))
    with scratch("restore") as path:
        line = ProgressLine(tells_when_piped=True)
        name = _make(options, path / "node", line.say)
        with served(path / "node") as connect:
            selection = Selection(options.db, options.match)
            done = LiveImport(connect, reach, selection, line, path).scan(options.existing, only_reads=options.dry_run)
    line.clear()
    done["written-by"] = "all that it has" if selection.is_whole else "what was asked for"
    report.tell({"source": f"backup {name}", **done}, as_json=options.json)
    return 0 if report.is_complete(done) else NOT_ALL


def _make(
    options: argparse.Namespace, path: Path, say: Callable[[str], None], *, only_looks: bool = False
) -> str:  # fmt: skip
    """Make a node's directory from a backup, or with `only_looks` check that this can be done; return the backup's
    name. Raises UserError, StorageError."""
    with opened(options.source) as store:
        return _make_of(store, options, path, say, only_looks=only_looks)


def _make_of(
    store: Store, options: argparse.Namespace, path: Path, say: Callable[[str], None], *, only_looks: bool
) -> str:  # fmt: skip
    backup = _choose(store, options.backup, options.at)
    for shard, file in backup.all_files():
        if not store.is_whole(shard, file):
            raise DamagedDataError(f"backup {backup.name} is damaged: {store.file_path(shard, file)}")
    if store.is_cut(backup) if options.at is None else store.restorable_until_ms(backup) < options.at:
        say(f"nothing is known of what came after {moment(store.restorable_until_ms(backup))}")
    config = msgspec.msgpack.decode(store.file_path(0, backup.config).read_bytes(), type=ConfigLog)
    times: dict[int, int] = {}

    def log_of(copy: ShardCopy) -> Iterator[Entry]:
        return _until(store.entries(copy.shard, copy.index + 1, copy.history), options.at)

    stops = ends(backup.shards, log_of)
    shards = [
        RestoredShard(
            GroupId(copy.shard),
            [(file.name, store.file_path(copy.shard, file)) for file in copy.files],
            _told(takewhile(partial(_is_before, stops[copy.shard]), log_of(copy)), copy.shard, times),
        )
        for copy in backup.shards
    ]
    require_empty(path)
    if only_looks:
        replayed = sum(1 for shard in shards for _ in shard.entries)
        say(f"backup {backup.name}: {size(backup.size())}, and {replayed:,} entries of the log after it")
    else:
        was_there = path.exists()
        try:
            restore(path, config.conf, config.entries, shards)
        except BaseException:
            if not was_there:
                shutil.rmtree(path, ignore_errors=True)
            raise
    for copy in backup.shards:
        time_ms = times.get(copy.shard, copy.time_ms)
        say(f"shard {copy.shard} is as of {moment(time_ms)}" if time_ms else f"shard {copy.shard} had no writes yet")
    return backup.name


def _time(word: str) -> int:
    """Unix ms of a time that a person has written."""
    try:
        found = datetime.fromisoformat(word)
    except ValueError as error:
        raise argparse.ArgumentTypeError(f"{word!r} is no time: say it as in '2026-12-23 21:11:14'") from error
    return int((found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp() * 1000)


def _choose(store: Store, name: str, at_ms: int | None) -> Backup:
    """The backup that is asked for, or the newest that has nothing later than a moment. Raises UserError."""
    backup = store.find(name)
    if at_ms is None:
        return backup
    backups = [each for each in store.backups() if name in ("", each.name)]
    early = [each for each in backups if each.time_ms() <= at_ms]
    if not early:
        raise UserError(
            f"redraft: the first backup that will do is of {moment(backups[0].time_ms())}, after that moment"
        )
    return early[-1]


def _time_of(entry: Entry) -> int:
    """The time of an entry; 0 if it has none."""
    return entries.header(entry.data).time_ms if entry.kind is EntryKind.NORMAL and entry.data else 0


def _until(found: Iterator[Entry], at_ms: int | None) -> Iterator[Entry]:
    """Entries up to a moment."""
    return found if at_ms is None else takewhile(lambda entry: _time_of(entry) <= at_ms, found)


def _is_before(index: Index, entry: Entry) -> bool:
    return entry.index < index


def _told(found: Iterable[Entry], shard: int, times: dict[int, int]) -> Iterator[Entry]:
    """Yield the entries, and record the time of the last one in `times`."""
    for entry in found:
        times[shard] = _time_of(entry) or times.get(shard, 0)
        yield entry
