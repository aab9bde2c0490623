"""`redraft backup --to DIR`, `redraft backup list DIR`, `redraft backup verify DIR`.

Exit status: 0 it is done; 1 it failed, or a backup is damaged; 2 the command line is wrong; 3 no node answers; 4 a node
has refused.
"""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path
from typing import Any

from redraft.cli.backup.bucket import opened
from redraft.cli.backup.store import Backup, Store
from redraft.cli.backup.take import Taker
from redraft.cli.backup.upkeep import Teller, Upkeep
from redraft.cli.client import Reacher, add_node_options, tls_of
from redraft.cli.offline import moment
from redraft.cli.parser import Parser
from redraft.cli.progress import ProgressLine, bar
from redraft.cli.slot_moves import size


def run(words: list[str]) -> int:
    """Run `redraft backup`; the exit status. Raises UserError, StorageError."""
    if words[:1] == ["list"]:
        return _list(words[1:])
    if words[:1] == ["verify"]:
        return _verify(words[1:])
    parser = Parser(
        prog="redraft backup",
        description="Copy a running cluster to a directory; only what is not there yet is copied. `redraft backup list"
        " DIR` shows what is there, `redraft backup verify DIR` reads it, `redraft restore` makes a cluster of it.",
        examples=(
            "redraft backup --to backups -a localhost:7001",
            "redraft backup --to s3://bucket/redraft --follow --keep 7",
        ),
    )
    parser.add_argument(
        "--to", required=True, metavar="DIR",
        help="the directory, which is made if it is not there; or s3://BUCKET[/PREFIX]",
    )  # fmt: skip
    parser.add_argument("--keep", type=_count, default=0, metavar="N", help="remove all but the last N backups")
    parser.add_argument(
        "--limit", type=float, default=0, metavar="MB", help="copy no more than so many megabytes a second"
    )
    parser.add_argument(
        "--follow", action="store_true",
        help="go on copying what is written, so that any second can be restored, until Ctrl-C",
    )  # fmt: skip
    parser.add_argument(
        "--every", type=float, default=24, metavar="HOURS",
        help="with --follow: take another backup when the last one is so old",
    )  # fmt: skip
    add_node_options(parser)
    parser.add_argument("--json", action="store_true", help="what was done as JSON, an object a line")
    options = parser.parse_args(words)
    reach = Reacher(options.node_address, options.password, tls_of(parser, options))
    with opened(options.to, makes=True) as store:
        taker, teller = Taker(reach, store, options.limit * 1e6), _Teller(as_json=options.json)
        upkeep = Upkeep(store, taker, teller, keep=options.keep)
        try:
            if not options.follow:
                upkeep.take()
                return 0
            with store.lock("follow", waits=False):
                upkeep.follow(options.every * 3600)
        finally:
            teller.line.clear()
    return 0


class _Teller(Teller):
    """Reports a backup's progress as text, or as JSON with `as_json`."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self.line = ProgressLine(tells_when_piped=True)

    def on_copying(self, shard: int, here: int, whole: int) -> None:
        percent = 100 * here // max(1, whole)
        self.line.show(f"shard {shard} {bar(percent)} {percent} %, {size(here)} of {size(whole)}")

    def on_taken(self, backup: Backup, copied: int, seconds: float) -> None:
        self.line.clear()
        if self._as_json:
            print(json.dumps({**_told(backup), "copied": copied, "seconds": round(seconds, 1)}), flush=True)
        else:
            text = f"backup {backup.name}: {size(backup.size())}, {size(copied)} of it new, in {seconds:.1f} s"
            print(text, flush=True)

    def on_followed(self, until_ms: int, count: int) -> None:
        self.line.show(f"copied until {moment(until_ms)}, {count} new entries")

    def on_gap(self, sentence: str) -> None:
        self.line.say(sentence)

    def on_waiting(self, sentence: str) -> None:
        self.line.say(sentence)


def _count(word: str) -> int:
    count = int(word)
    if count < 1:
        raise ValueError
    return count


def _told(backup: Backup) -> dict[str, Any]:
    return {
        "backup": backup.name,
        "until": moment(backup.time_ms()),
        "shards": len(backup.shards),
        "bytes": backup.size(),
        "cluster": backup.cluster,
    }


def _parser(verb: str, text: str) -> argparse.ArgumentParser:
    parser = Parser(prog=f"redraft backup {verb}", description=text, examples=(f"redraft backup {verb} backups",))
    parser.add_argument("dir", help="the directory of the backups, or s3://BUCKET[/PREFIX]")
    parser.add_argument("--json", action="store_true", help="an object a line")
    return parser


def _list(words: list[str]) -> int:
    options = _parser("list", "The backups in a directory, and until when each can be followed.").parse_args(words)
    with opened(options.dir) as store:
        return _show(store, as_json=options.json)


def _show(store: Store, *, as_json: bool) -> int:
    for backup in store.backups():
        told = {**_told(backup), "restorable-until": moment(store.restorable_until_ms(backup))}
        if as_json:
            print(json.dumps(told))
        else:
            shards = f"{len(backup.shards)} shard{'s' * (len(backup.shards) > 1)}"
            print(f"{backup.name}  {size(backup.size()):>9}  {shards}  any moment until {told['restorable-until']}")
    return 0


def _verify(words: list[str]) -> int:
    options = _parser("verify", "Read all files of all backups, and see whether they are as they were.").parse_args(
        words
    )
    with opened(options.dir) as store:
        return _read(store, as_json=options.json)


def _read(store: Store, *, as_json: bool) -> int:
    seen: dict[Path, bool] = {}
    status = 0
    line = ProgressLine()
    for backup in store.backups():
        damaged = []
        for shard, file in backup.all_files():
            path = store.file_path(shard, file)
            if path not in seen:
                line.show(str(path))
                seen[path] = store.is_whole(shard, file)
            if not seen[path]:
                damaged.append(str(path.relative_to(store.path)))
        line.clear()
        if damaged:
            status = 1
        if as_json:
            print(json.dumps({"backup": backup.name, "damaged": damaged}))
        else:
            print(f"{backup.name}  {'damaged: ' + ', '.join(damaged) if damaged else 'whole'}")
    if status:
        print("redraft: delete the damaged files: the next backup copies them again", file=sys.stderr)
    for shard, reason in store.damage_of_log():
        print(f"log of shard {shard}: {reason}", file=sys.stderr)
        status = 1
    return status
