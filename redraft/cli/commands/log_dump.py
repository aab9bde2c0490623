"""`redraft log dump DIR`: print the Raft log of a stopped node.

A data entry resembles an AOF fragment (see `shard.entry`) and is printed as its commands. For REDRAFT BULK, which packs
hundreds of keys and values into one argument, text output lists only the keys. The directory is not modified. Exit
status: see `cli.common.offline`.
"""

from __future__ import annotations

import argparse
import sys
from typing import Any

import msgspec

from redraft.cli.common.argument_types import local_directory, non_negative
from redraft.cli.common.offline import (
    format_time,
    json_bytes,
    json_members,
    members,
    opened,
    print_json,
    print_node,
    refuse_unfinished,
    words,
)
from redraft.cli.common.parser import Parser
from redraft.cluster.descriptions import describe_change
from redraft.errors import UserError
from redraft.keyspace import bulk
from redraft.raft.membership import ChangeKind
from redraft.resp.quoting import quoted
from redraft.server.recovery.entry_decoding import DecodedEntry, decode_stored_entry
from redraft.shard.entry import LoggedCommand
from redraft.shard.transaction_entries import readable
from redraft.storage.log_reader import LAST_NUMBER, GroupState, Hole, LogReader
from redraft.storage.stopped import StoppedDirectory

KINDS = {
    "commands": "client writes",
    "reap": "expired keys deleted by the leader",
    "internal": "other commands issued by the nodes themselves",
    "change": "a membership change",
    "table": "a cluster metadata change",
    "no-op": "the beginning of a leader's term",
    "empty": "an entry without commands",
    "damaged": "a corrupt or missing entry",
}


def build_parser() -> Parser:
    """The argument parser of `redraft log`."""
    parser = Parser(
        prog="redraft log",
        description=("Inspect the Raft log of a stopped node."),
        examples=("redraft log dump redraft-data",),
    )
    verbs = parser.add_subparsers(dest="verb", required=True)
    dump = verbs.add_parser(
        "dump",
        help="print the log entries",
        epilog=_kinds_help(),
        formatter_class=_Formatter,
        examples=("redraft log dump redraft-data --group 1 --from 500 --limit 20",),
    )
    dump.add_argument("dir", type=local_directory, help="the node's data directory; it is not changed")
    dump.add_argument("--group", type=int, help="only this Raft group")
    dump.add_argument(
        "--from", dest="first", type=non_negative, default=0, metavar="INDEX", help="the first entry to show"
    )
    dump.add_argument(
        "--to", dest="last", type=non_negative, default=LAST_NUMBER, metavar="INDEX", help="the last entry to show"
    )
    dump.add_argument("--kind", action="append", choices=KINDS, help="only entries of this kind (may be repeated)")
    dump.add_argument("--limit", type=non_negative, help="the maximum number of entries to print")
    dump.add_argument("--json", action="store_true", help="print one JSON object per line")
    return parser


def run(arguments: list[str]) -> int:
    """Run `redraft log` and return the exit status. Raises UserError, StorageError."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    if options.first > options.last:
        parser.error("--from must not be greater than --to")
    with opened(options.dir) as directory, directory.log() as log:
        return _Dump(options, directory, log).run()


_Formatter = argparse.RawDescriptionHelpFormatter


def _kinds_help() -> str:
    return "kinds of entries:\n" + "".join(f"  {name:<10} {text}\n" for name, text in KINDS.items())


class _Dump:
    """Prints the selected logs and tracks whether any is corrupt."""

    def __init__(self, options: argparse.Namespace, directory: StoppedDirectory, log: LogReader) -> None:
        self._options = options
        self._directory = directory
        self._log = log
        self._left = options.limit
        self._is_corrupt = False

    def run(self) -> int:
        print_node(self._directory, as_json=self._options.json)
        states = self._log.groups()
        for sentence in self._log.damage:
            self._is_corrupt = True
            if self._options.json:
                print_json(record="damage", sentence=sentence)
            else:
                print(f"damaged: {sentence}")
        wanted = [state for state in states if self._options.group in (None, state.group)]
        if not wanted and self._options.group is not None:
            raise UserError(f"there is no group {self._options.group} in {self._directory.path}")
        for state in wanted:
            self._show_state(state)
            self._show_entries(state)
        refuse_unfinished(self._directory)
        return 1 if self._is_corrupt else 0

    def _show_state(self, state: GroupState) -> None:
        hard, start = state.hard_state, state.start
        installs = self._directory.installs_snapshot(state.group)
        if self._options.json:
            hard_state_fields = None if hard is None else {"term": hard.term, "vote": hard.vote, "commit": hard.commit}
            begins = {"index": start.index, "term": start.term, "members": json_members(start.conf)}
            print_json(
                record="group", group=state.group, hard_state=hard_state_fields, start=begins, last=state.last,
                installs_snapshot=installs,
            )  # fmt: skip
            return
        vote = "nobody" if hard is None or not hard.vote else f"node {hard.vote}"
        state_text = (
            "no term yet" if hard is None else f"term {hard.term}, vote for {vote}, committed up to {hard.commit}"
        )
        extent = f"entries {start.index + 1} to {state.last}" if state.last > start.index else "no entries"
        print(f"group {state.group}: {state_text}; {extent}")
        begun_with = f"begun with {members(start.conf)}" if start.conf.members() else members(start.conf)
        print(f"  the log begins after entry {start.index} of term {start.term}; {begun_with}")
        if installs:
            print("  a snapshot was being installed when the node stopped: the next start resets this log")

    def _show_entries(self, state: GroupState) -> None:
        if 0 < (self._options.first or self._options.last) <= state.start.index:
            compacted = f"group {state.group} is compacted up to entry {state.start.index}"
            print(f"redraft: warning: {compacted}, so requested entries are missing", file=sys.stderr)
        for found in self._log.entries(state, self._options.first, self._options.last):
            if isinstance(found, Hole):
                record = DecodedEntry("damaged", found.first, found.last, damage=found.reason)
            else:
                record = decode_stored_entry(state.group, found)
            self._is_corrupt = self._is_corrupt or record.kind == "damaged"
            if self._options.kind and record.kind not in self._options.kind:
                continue
            if self._left is not None:
                if self._left <= 0:
                    return
                self._left -= 1
            if self._options.json:
                _print_json(state, record)
            else:
                _print_human(record)


def _print_human(record: DecodedEntry) -> None:
    index = f"{record.first}" if record.first == record.last else f"{record.first} to {record.last}"
    term = "" if record.term is None else f"  term {record.term}"
    time = "" if record.header is None else f"  {format_time(record.header.time_ms)}"
    print(f"{index}{term}  {record.kind}{time}{_details(record)}")
    for database, argv in record.commands:
        print(f"    [{database}] {_format_command(argv)}")


def _format_command(argv: list[bytes]) -> str:
    if _is_bulk(argv) and not any(argv[7:]):
        return f"{words(argv[:6])} without its keys"
    if (payload := _maybe_bulk(argv)) is None:
        return words(readable(argv))
    keys, number = payload.all_keys(), payload.database.removesuffix(bulk.CONTINUATION_SUFFIX)
    more = "" if number == payload.database else "more of "
    where = (
        ("the idempotency records of REDRAFT ONCE")
        if number == bulk.IDEMPOTENCY_DB
        else f"database {number.decode('latin-1')}"
    )
    head = f"{words(argv[:6])} with {more}{len(keys)} {'key' if len(keys) == 1 else 'keys'} of {where}"
    return "\n        ".join([head, *map(quoted, keys)])


def _is_bulk(argv: list[bytes]) -> bool:
    return argv[:2] == [b"REDRAFT", b"BULK"]


def _maybe_bulk(argv: list[bytes]) -> bulk.Bulk | None:
    """The decoded payload of a valid REDRAFT BULK command; None for anything else."""
    try:
        return bulk.decode(argv[7]) if _is_bulk(argv) and argv[7:] else None
    except msgspec.MsgspecError, UnicodeDecodeError:
        return None


def _json_command(command: LoggedCommand) -> dict[str, Any]:
    database, argv = command
    fields: dict[str, Any] = {"database": database, "argv": [json_bytes(word) for word in argv]}
    if (payload := _maybe_bulk(argv)) is not None:
        fields["bulk"] = {"database": json_bytes(payload.database), "keys": [*map(json_bytes, payload.all_keys())]}
    elif (step := readable(argv)) is not argv:
        fields["transaction"] = {"id": step[2].decode(), "shards": [*map(int, step[3:])]}
    return fields


def _details(record: DecodedEntry) -> str:
    if record.damage:
        return f": {record.damage}"
    if record.proposal is not None:
        return f": {describe_change(record.proposal.change)}"
    if record.change is None:
        return ""
    if not record.change.changes:
        return ": leave joint configuration"
    verbs = {ChangeKind.ADD_VOTER: "voter", ChangeKind.ADD_LEARNER: "learner", ChangeKind.REMOVE: "removed"}
    return ": " + ", ".join(f"node {each.node} {verbs[each.kind]}" for each in record.change.changes)


def _print_json(state: GroupState, record: DecodedEntry) -> None:
    fields: dict[str, Any] = {"record": "entry", "group": state.group, "index": record.first, "kind": record.kind}
    if record.last != record.first:
        fields["last"] = record.last
    if record.term is not None:
        fields["term"] = record.term
    if record.header is not None:
        fields["time_ms"], fields["seed"] = record.header.time_ms, record.header.seed
        fields["commands"] = [*map(_json_command, record.commands)]
    if record.change is not None:
        fields["changes"] = [
            {"kind": each.kind.name.lower().replace("_", "-"), "node": each.node} for each in record.change.changes
        ]
    if record.proposal is not None:
        fields["proposal"] = msgspec.to_builtins(record.proposal.change)
    if record.damage:
        fields["damage"] = record.damage
    print_json(**fields)
