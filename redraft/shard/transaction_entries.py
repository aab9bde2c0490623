"""Builds and recognizes the log entries of cross-shard transactions (`commands.transaction_log`).

Each step is the first command of its own entry. A header without marks, from below feature level 25, selects the forms
that those versions can apply.
"""

from __future__ import annotations

from msgspec import structs

from redraft.keyspace.transactions import Ledger, Prepared, TransactionHeader, decode_header, encode_header
from redraft.levels import TRANSACTIONS
from redraft.shard import entry

_TIME_BYTES = 8
_PREPARE = tuple(b"*%d\r\n$7\r\nREDRAFT\r\n$7\r\nPREPARE\r\n" % argc for argc in (4, 5))
_ABORT = tuple(b"*%d\r\n$7\r\nREDRAFT\r\n$5\r\nABORT\r\n" % argc for argc in (2, 3))
TIMED_COMMIT = b"*4\r\n$7\r\nREDRAFT\r\n$6\r\nCOMMIT\r\n$%d\r\n" % _TIME_BYTES
"""How the commands of an entry begin if they execute at their transaction's time."""
_COMMIT = (b"*3\r\n$7\r\nREDRAFT\r\n$6\r\nCOMMIT\r\n", TIMED_COMMIT)
_TIME_OFFSET = entry.HEADER_BYTES + len(TIMED_COMMIT)


def prepare_call(header: TransactionHeader, commit_entry: bytes, keys: bytes) -> list[bytes]:
    """The command that prepares a transaction. `keys` is empty if it has locked the whole shard."""
    return [b"REDRAFT", b"PREPARE", encode_header(header), commit_entry, *([keys] if keys else ())]


def commit_call(header: TransactionHeader) -> list[bytes]:
    """The command that precedes a transaction's writes."""
    time = [header.time_ms.to_bytes(_TIME_BYTES)] if header.marks else []
    return [b"REDRAFT", b"COMMIT", *time, encode_header(header)]


def abort_entry(header: TransactionHeader) -> bytes:
    """The data of an entry that aborts a prepared transaction."""
    call = (b"REDRAFT", b"ABORT", *([b"%d" % header.id] if header.marks else ()))
    return entry.encode(header.time_ms, 0, [entry.pack(call)], level=TRANSACTIONS)


def is_prepare(data: bytes) -> bool:
    """Whether an entry's data prepares a transaction."""
    return data.startswith(_PREPARE, entry.HEADER_BYTES)


def is_abort(data: bytes) -> bool:
    """Whether an entry's data aborts a prepared transaction."""
    return data.startswith(_ABORT, entry.HEADER_BYTES)


def maybe_commit_header(data: bytes) -> TransactionHeader | None:
    """The transaction that an entry commits, if that has marks."""
    if not data.startswith(TIMED_COMMIT, entry.HEADER_BYTES):
        return None
    return decode_header(next(entry.commands(data)).argv[-1])


def execution_header(data: bytes, header: entry.EntryHeader) -> entry.EntryHeader:
    """An entry's header with the time at which its commands execute, which for a commit may precede the log's."""
    if not data.startswith(TIMED_COMMIT, entry.HEADER_BYTES):
        return header
    return structs.replace(header, time_ms=int.from_bytes(data[_TIME_OFFSET : _TIME_OFFSET + _TIME_BYTES]))


def ledger_after(ledger: Ledger, data: bytes) -> Ledger:
    """A shard's ledger after an entry. Raises CorruptDataError."""
    if not data.startswith(_PREPARE + _COMMIT + _ABORT, entry.HEADER_BYTES):
        return ledger
    argv = next(entry.commands(data)).argv
    if is_prepare(data):
        return ledger.with_prepared(Prepared(decode_header(argv[2]), *argv[3:]))
    return ledger.without(*map(int, argv[2:])) if is_abort(data) else ledger.with_commit(decode_header(argv[-1]))


def readable(argv: list[bytes]) -> list[bytes]:
    """A logged command for display: PREPARE and COMMIT show only the transaction's id and its shards."""
    if argv[0] != b"REDRAFT" or argv[1:2] not in ([b"PREPARE"], [b"COMMIT"]):
        return argv
    header = decode_header(argv[2 if argv[1] == b"PREPARE" else -1])
    return [*argv[:2], *(b"%d" % number for number in (header.id, *sorted(header.terms)))]
