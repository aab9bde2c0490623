"""Recognizes the log entries of cross-shard transactions (`commands.transaction_log`) without executing them."""

from __future__ import annotations

from redraft.keyspace.transactions import Ledger, Prepared, TransactionHeader, decode_header
from redraft.levels import TRANSACTIONS
from redraft.shard import entry

_PREPARE = b"*4\r\n$7\r\nREDRAFT\r\n$7\r\nPREPARE\r\n"
_COMMIT = b"*3\r\n$7\r\nREDRAFT\r\n$6\r\nCOMMIT\r\n"
_ABORT = entry.pack((b"REDRAFT", b"ABORT"))


def is_prepare(data: bytes) -> bool:
    """Whether an entry's data prepares a transaction."""
    return data.startswith(_PREPARE, entry.HEADER_BYTES)


def is_abort(data: bytes) -> bool:
    """Whether an entry's data aborts the prepared transaction."""
    return data.startswith(_ABORT, entry.HEADER_BYTES)


def abort_entry(header: TransactionHeader) -> bytes:
    """The data of an entry that aborts a prepared transaction."""
    return entry.encode(header.time_ms, 0, [_ABORT], level=TRANSACTIONS)


def ledger_after(ledger: Ledger, data: bytes) -> Ledger:
    """A shard's ledger after an entry. Raises CorruptDataError."""
    if not data.startswith((_PREPARE, _COMMIT), entry.HEADER_BYTES):
        return ledger.with_prepared(None) if is_abort(data) else ledger
    argv = next(entry.commands(data)).argv
    header = decode_header(argv[2])
    return ledger.with_prepared(Prepared(header, argv[3])) if is_prepare(data) else ledger.with_commit(header)


def readable(argv: list[bytes]) -> list[bytes]:
    """A logged command for display: PREPARE and COMMIT show only the transaction's id and its shards."""
    if argv[0] != b"REDRAFT" or argv[1:2] not in ([b"PREPARE"], [b"COMMIT"]):
        return argv
    header = decode_header(argv[2])
    return [*argv[:2], *(b"%d" % number for number in (header.id, *sorted(header.terms)))]
