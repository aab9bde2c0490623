"""The replication position from which an interrupted live import resumes.

The position is stored at the target: each shard has a *marker* key that is set in the same transaction as the changes
(`replay_pipeline`). After any crash, a shard has therefore applied exactly the changes up to its marker. Every
`MARKER_INTERVAL_SECONDS` all markers are advanced, including those of idle shards.

A killed import's last transaction may still be in transit. If it watches the marker, `take_over` aborts it. Otherwise
the marker is `UNCONFIRMED` until it arrives, and `find` refuses to resume.
"""

from __future__ import annotations

import time
from binascii import hexlify, unhexlify
from typing import NamedTuple

from redraft.cli.common.client import Connector
from redraft.cli.importing.shards import Shards
from redraft.commands.postponed_deadlines import FAR_MS
from redraft.errors import EXIT_REFUSED, EXIT_UNKNOWN_OUTCOME, EXIT_USAGE, UserError

MARKER_INTERVAL_SECONDS = 2.0
"""How often the markers of all shards are set to the import's position."""
SILENT_SECONDS = 3 * MARKER_INTERVAL_SECONDS
"""An import whose markers have not changed for this long has ended."""
PARTIAL = b"partial=1"
"""Flags a marker while a cross-shard command is being applied. Its inputs change, so it cannot be repeated."""
UNCONFIRMED = PARTIAL + b" unconfirmed=1"
"""Ends a marker while a transaction without WATCH may be in transit. `PARTIAL` is for versions that lack this flag."""
MARKER_MS = 24 * 3600 * 1000
"""A marker's time to live, so that one that was left behind expires."""


class StreamPosition(NamedTuple):
    """A position between two changes of a replication stream."""

    id: bytes
    """The source's replication id."""
    offset: int
    database: int
    """The database selected at this position."""
    failures: int = 0
    """The number of keys and commands before this position that were not imported."""
    timed_hashes: int = 0
    """How many hashes of the snapshot lost their field TTLs."""
    earliest_ms: int = 0
    """No key expires at the target before this time. Written by `expiry_fields`, as are the following."""
    suspects: int = 0
    earliest_field_ms: int = FAR_MS
    """No hash field expires at the target before this time."""
    kept_names: frozenset[bytes] = frozenset()
    """The indexes and aliases that the target had before the import."""

    def encode(self, shards: Shards) -> bytes:
        """Encode the position as the value of a marker key."""
        encoded = b"%b %d %d %d" % (self.id, self.offset, self.database, shards.layout)
        encoded += b" failures=%d timed-hashes=%d" % (self.failures, self.timed_hashes)
        if self.kept_names:
            encoded += b" kept=" + b",".join(map(hexlify, sorted(self.kept_names)))
        return encoded


def expiry_fields(earliest_ms: int, suspects: int, earliest_field_ms: int) -> bytes:
    """The suffix of a marker that saves the state of an `ExpiryWatch`."""
    return b" earliest=%d suspects=%d earliest-field=%d" % (earliest_ms, suspects, earliest_field_ms)


def replay_shards(connector: Connector, name: bytes) -> Shards:
    """The shards to replay to: joined if possible, unless an earlier import left a marker in each. Raises UserError."""
    shards = Shards(connector, as_one=True)
    marker = _read(shards, name)[0]  # one of the per-shard markers has the same key
    return Shards(connector) if marker and marker.split()[4:5] != [b"%d" % shards.layout] else shards


def find(shards: Shards, name: bytes) -> list[StreamPosition]:
    """Each shard's position in an earlier import; empty if there was none. Raises UserError."""
    places = []
    found = _read(shards, name)
    if any(each and each.endswith(UNCONFIRMED) for each in found):
        _require_not_running(shards, name)
        raise UserError(
            "the earlier import left an unconfirmed batch of changes, and it ran without WATCH, so resuming could"
            " apply them twice; allow the target's user to run WATCH, empty the target and start over",
            exit_code=EXIT_UNKNOWN_OUTCOME,
        )
    for each in found if any(found) else ():
        words = (each or b"").split()[1:]
        if words[3:4] != [b"%d" % shards.layout]:
            raise UserError(
                "the earlier import cannot be resumed because the target's slots have moved; empty the "
                "target and start over",
                exit_code=EXIT_REFUSED,
            )
        if PARTIAL in words:
            raise UserError(
                "the earlier import stopped in the middle of a cross-shard command and cannot be resumed;"
                " empty the target and start over",
                exit_code=EXIT_REFUSED,
            )
        fields = dict(word.partition(b"=")[::2] for word in words[4:])
        position = StreamPosition(
            id=words[0],
            offset=int(words[1]),
            database=int(words[2]),
            failures=int(fields.get(b"failures", 0)),
            timed_hashes=int(fields.get(b"timed-hashes", 0)),
            earliest_ms=int(fields.get(b"earliest", 0)),
            suspects=int(fields.get(b"suspects", 0)),
            earliest_field_ms=int(fields.get(b"earliest-field", FAR_MS)),
            kept_names=frozenset(map(unhexlify, fields[b"kept"].split(b",") if b"kept" in fields else ())),
        )
        places.append(position)
    return places


def take_over(shards: Shards, name: bytes, positions: list[StreamPosition]) -> None:
    """Ensure that the earlier import applies no batch beyond the `positions` that `find` returned. Raises UserError."""
    _require_not_running(shards, name)
    for index in range(shards.count):
        with shards.connect(index) as node:  # a write aborts the transactions that watch the marker
            node("PEXPIREAT", shards.key_in(index, name), str(int(time.time() * 1000) + MARKER_MS))
    if find(shards, name) != positions:
        raise UserError("changes of the earlier import have just arrived; repeat the command", exit_code=EXIT_USAGE)


def _require_not_running(shards: Shards, name: bytes) -> None:
    """Raise UserError if another process is still running this import."""
    before = _read(shards, name)
    time.sleep(SILENT_SECONDS)
    if _read(shards, name) != before:
        raise UserError("another process is running the same import", exit_code=EXIT_USAGE)


def _read(shards: Shards, name: bytes) -> list[bytes | None]:
    """The value of each shard's marker: a batch number and a position."""
    found = []
    for index in range(shards.count):
        with shards.connect(index) as node:
            found.append(node("GET", shards.key_in(index, name)))
    return found
