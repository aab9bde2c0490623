"""`redraft export --rdb FILE`: export a cluster's data to an RDB file, by default in the oldest format that holds it.

All shards are exported as of one instant (`cli.backup.cut`); below feature level 20, each at its own time. The file is
renamed into place only after it has been read back and verified. Exit status: 0 success; 1 the file cannot be written;
2 usage error; 3 no node is reachable; 4 a node rejected a command.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

from redraft.cli.backup.cut import PinnedCut, retrying
from redraft.cli.backup.source import Source, ask_source_complete_ms
from redraft.cli.backup.standby_data import describe_standby, maybe_format_complete
from redraft.cli.common.client import (
    PROBE_TIMEOUT_SECONDS,
    Connector,
    NodeClient,
    RefusedError,
    Tls,
    add_node_options,
    credentials_of,
    maps,
    pairs,
    tls_of,
)
from redraft.cli.common.command_export import COMMAND_TYPES, is_commands_file, move_to_commands
from redraft.cli.common.output_file import output_path, replacing
from redraft.cli.common.parser import Parser
from redraft.cli.common.progress import ProgressLine
from redraft.cli.common.tables import size
from redraft.cli.common.versions import require_sharding
from redraft.cli.importing import report
from redraft.cli.importing.eof_marker import RdbTransfer
from redraft.cli.importing.rdb_source import RdbSource
from redraft.cli.importing.search_indexes import command_lines, read_indexes
from redraft.cli.importing.selection import Selection
from redraft.cli.importing.shards import Shards, feature_level
from redraft.cli.importing.source import read_info
from redraft.common.plural import counted
from redraft.datatypes import DATA_TYPES
from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, UserError
from redraft.levels import REDIS_8
from redraft.node.sessions.sync_request import NEEDS_FORMAT
from redraft.rdb import file_writer
from redraft.rdb.formats import FORMATS, REDIS_7_0, Feature, Format
from redraft.shard.entry import pack

READ_BYTES = 1 << 18
LINE_MAX = 1 << 10
READ_TIMEOUT_SECONDS = 600.0
"""The read timeout. A node may have to flush a large memtable before it sends anything."""
_MOVED = (
    "slots migrated during the export, or the queried node has stale metadata; retry, if necessary through another node"
)
_OMISSIONS: dict[str, str] = {
    Feature.ACTIVE_TIMES: "consumers' active times, which become their seen times",
    Feature.FIELD_TTLS: "field TTLs, so these fields will not expire",
    Feature.IDEMPOTENCY: "idempotency records and settings",
    Feature.RELEASED_ENTRIES: 'the XNACK state of entries, which now belong to the consumer "nobody"',
}


class _Request(NamedTuple):
    """The file's format, and the arguments that ask a node for it."""

    rdb_format: Format
    arguments: tuple[str, ...] = ()


class _NewerFormatError(Exception):
    """A shard has data that the requested format cannot hold."""

    def __init__(self, required: Format) -> None:
        self.required = required


def build_parser() -> Parser:
    """The argument parser of `redraft export`."""
    parser = Parser(
        prog="redraft export", description="Export all data to an RDB file that Redis or Valkey can load.",
        examples=("redraft export --rdb dump.rdb -a localhost:7001", "redraft export --rdb dump.rdb --for valkey-9"),
    )  # fmt: skip
    parser.add_argument("--rdb", required=True, metavar="FILE", help="the output file")
    parser.add_argument(
        "--for", dest="release", choices=list(FORMATS), metavar="RELEASE",
        help=f"write for one of {', '.join(FORMATS)}, and report what it cannot hold (default: the oldest Redis that"
        " holds the data)",
    )  # fmt: skip
    add_node_options(parser)
    parser.add_argument("--json", action="store_true", help="print the report as JSON")
    return parser


def run(words: list[str]) -> int:
    """Run `redraft export` and return the exit status. Raises UserError."""
    parser = build_parser()
    options = parser.parse_args(words)
    path = output_path(options.rdb)
    tls = tls_of(parser, options)
    connector = Connector(options.node_address, credentials_of(options), tls, needs_member=True)
    with connector() as node:
        require_sharding(node, "export")
        table, cluster_id = _table(node), _cluster_id(node)
        source_ms = ask_source_complete_ms(node)
        is_lossy = options.release and feature_level(node) >= REDIS_8  # below, all formats hold the data
    request = _Request(FORMATS.get(options.release, REDIS_7_0), ("LOSSY-FORMAT", options.release) if is_lossy else ())
    if table["moves"]:  # their keys might be missed, or be exported twice
        raise UserError("cannot export during a slot migration; see redraft moves", exit_code=EXIT_REFUSED)
    line = ProgressLine(prints_when_piped=True)
    began = time.monotonic()
    try:
        with replacing(path) as part:
            rdb_format = retrying(lambda: _write(part, request, connector, cluster_id, line))
            if _have_slots_moved(connector, table, tls):
                raise UserError(_MOVED, exit_code=EXIT_REFUSED)
            found = RdbSource(part, Selection((), ())).validate(lambda done: line.show(f"verifying {100 * done:.0f} %"))
            unloadable = [data_type.title for name, data_type in COMMAND_TYPES.items() if name in found.kinds]
            commands_path = path.with_name(f"{path.name}.resp")
            # Expired keys are in the file too, and their types are unknown.
            may_move = options.release and (unloadable or found.expired)
            moved = move_to_commands(part, rdb_format, commands_path) if may_move else 0
        if not moved and is_commands_file(commands_path):  # an earlier export's, which would undo newer changes
            commands_path.unlink()
    except OSError as error:
        raise UserError(f"{path}: {error.strerror or error}") from error
    finally:
        line.clear()
    header = {"source": options.rdb, **report.snapshot_fields(found), "seconds": round(time.monotonic() - began, 1)}
    omitted, indexes = dict(sorted(found.omitted.items())), _index_commands(connector)
    if isinstance(source_ms, int):
        header |= {"standby": True, "complete-until": maybe_format_complete(source_ms)}
    if moved:
        header |= {"commands-file": str(commands_path), "keys-in-commands": moved}
    elif unloadable:
        header |= {"only-for-redraft": True}
    report.print_report(
        header | {"format": rdb_format.name, "omitted": omitted, "indexes": indexes}, as_json=options.json
    )
    if not options.json:
        loaded = found.kinds.keys() - COMMAND_TYPES.keys()
        titles = [data_type.title for data_type in DATA_TYPES if data_type.rdb_type.name in loaded]
        module = f", with a {' and a '.join(titles)} module," if titles else ""
        if unloadable and not moved:
            print(f"Only redraft loads this file, because it has a {' and a '.join(unloadable)}; for Redis, use --for")
        else:
            print(f"{rdb_format.title} or later{module} loads this file; see --for")
        if moved:
            print(f"  it lacks {counted(moved, 'key')}; add them to Redis 8 with: redis-cli --pipe < {commands_path}")
        if isinstance(source_ms, int):
            print(f"  {describe_standby(source_ms)}")
        for feature, count in omitted.items():
            print(f"  omitted from {counted(count, 'key')}: {_OMISSIONS.get(feature, feature)}")
        if indexes:
            print("The file has no search indexes. These commands create them:", *indexes, sep="\n")
    return 0


def _index_commands(connector: Connector) -> list[str]:
    """Raises UserError."""
    try:
        with Shards(connector).connect(0) as node:
            if read_info(node, "search").get("search_number_of_indexes", "0") == "0":
                return []
            return command_lines(read_indexes(node, lambda text: print(f"redraft: {text}", file=sys.stderr)))
    except RefusedError as error:
        print(f"redraft: warning: the search indexes cannot be listed: {error}", file=sys.stderr)
        return []


def _write(path: Path, request: _Request, connector: Connector, cluster_id: str, line: ProgressLine) -> Format:
    """Write the RDB file, starting over if a shard needs a newer format. Returns its format. Raises UserError,
    OSError."""
    source = Source(connector)
    try:
        with source.pinned_cut() as cut:
            while True:
                try:
                    with path.open("wb") as out:
                        file = file_writer.FileWriter(out.write, request.rdb_format)
                        _write_shards(file, request, connector, cut, cluster_id, line)
                except _NewerFormatError as error:
                    request = _Request(error.required, ("FORMAT", error.required.name))
                else:
                    return request.rdb_format
    finally:
        source.disconnect()


def _write_shards(
    file: file_writer.FileWriter,
    request: _Request,
    connector: Connector,
    cut: PinnedCut | None,
    cluster_id: str,
    line: ProgressLine,
) -> None:
    """Write the records of all shards, from their checkpoints at the cut or else from their leaders."""
    shards = Shards(connector)
    file.add(file_writer.origin(request.rdb_format, int(time.time())))
    for index, number in enumerate(cut.checkpoint.indexes if cut else shards.numbers):
        with cut.replicas[number].connect(connector) if cut else shards.connect(index) as node:
            if _cluster_id(node) != cluster_id:  # behind a tunnel, the leader's address may mean another machine
                raise UserError(
                    f"{node.address} should lead shard {number}, but belongs to another cluster; "
                    "run the export where the nodes' own addresses are reachable",
                    exit_code=EXIT_REFUSED,
                )
            require_sharding(node, "export")
            arguments = [*(cut.arguments(number) if cut else ()), *request.arguments]
            _export_shard(node, number, arguments, file, line)
    file.end()


def _cluster_id(node: NodeClient) -> str:
    return str(pairs(node("REDRAFT", "STATUS"))["cluster-id"])


def _have_slots_moved(connector: Connector, first: dict[str, Any], tls: Tls | None) -> bool:
    """Whether any node knows of a migration that is missing from the metadata `first`. All nodes are queried, because
    the one that supplied `first` may be partitioned. Raises UserError."""
    with connector() as node:
        tables, members = [_table(node)], maps(first["nodes"])
    for member in members if len(members) > 1 else ():
        try:
            with NodeClient(member["address"], node.credentials, tls, PROBE_TIMEOUT_SECONDS) as other:
                table = _table(other)
        except UserError as error:
            print(f"redraft: {error}; cannot check that node for slot migrations", file=sys.stderr)
            continue
        # Behind a tunnel the address may be that of another cluster.
        if member["incarnation"] in [each["incarnation"] for each in maps(table["nodes"])]:
            tables.append(table)
    return any(each["version"] > first["version"] and _layout(each) != _layout(first) for each in tables)


def _table(node: NodeClient) -> dict[str, Any]:
    return pairs(node("REDRAFT", "TABLE"))


def _layout(table: dict[str, Any]) -> object:
    """The metadata fields that a slot migration changes. Older releases report no migrations."""
    return table.get("moves", []), table.get("last-move", 0), [shard["slots"] for shard in maps(table["shards"])]


def _export_shard(
    node: NodeClient, number: int, arguments: list[str], file: file_writer.FileWriter, line: ProgressLine
) -> None:
    """Add a shard's records to a file. Raises _NewerFormatError, UserError."""
    node.wait(READ_TIMEOUT_SECONDS)
    node.send(pack((b"REDRAFT", b"EXPORT", b"%d" % number, *map(str.encode, arguments))))
    connection = node.detach()
    try:
        head = b""
        while b"\n" not in head:
            if len(head) > LINE_MAX:
                raise UserError("invalid reply to REDRAFT EXPORT; check the node's address", exit_code=EXIT_REFUSED)
            head += _received(connection.recv(READ_BYTES))
        header, _, data = head.partition(b"\n")
        if required := FORMATS.get(header.decode("latin-1").partition(NEEDS_FORMAT)[2].strip()):
            raise _NewerFormatError(required)
        end = RdbTransfer(header.strip())
        file.add(end.take(data))
        while not end.is_complete:
            file.add(end.take(_received(connection.recv(READ_BYTES))))
            line.show(f"shard {number}: {size(end.taken)}")
    except (TimeoutError, ConnectionError) as error:
        raise UserError(
            f"the export of shard {number} was interrupted: {error}; see the node's log",
            exit_code=EXIT_UNREACHABLE,
        ) from error


def _received(data: bytes) -> bytes:
    if not data:
        raise ConnectionResetError("the node has closed the connection")
    return data
