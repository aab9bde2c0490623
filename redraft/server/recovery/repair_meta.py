"""Replaces the lost meta record of an image whose keys are readable (`redraft repair`).

That record assigns generations to databases. An older one is exact if the log continues from it: the replay rebuilds
every later generation. Otherwise a database may have been flushed or swapped since, so no key is proven current, and
unknown generations are given to the empty databases, in ascending order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import chain, count

from msgspec import structs

from redraft.common.plural import counted
from redraft.keyspace import idempotency
from redraft.keyspace.image_keys import SLOTS_BIT, in_image, prefix_of
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.transactions import EMPTY_LEDGER
from redraft.raft.messages import Entry, EntryKind
from redraft.server.recovery.repair_image import ImageSource
from redraft.shard import entry as entries


def infer_keyspace(source: ImageSource, *, log_continues: bool) -> KeyspaceMeta:
    """Return metadata that covers the readable keys, and note its assumptions in `source`. `log_continues` says that
    the log is intact from `source.point` on."""
    known = source.point.keyspace if source.point else Keyspace().meta()
    stored = Counter(int.from_bytes(record.key[:4], "big") for record in source.records())
    has_slots = known.has_slots or any(SLOTS_BIT <= each < idempotency.GENERATION for each in stored)
    if log_continues:
        source.faults.append("the image's newest meta record is lost: the log is replayed from an older one")
        return structs.replace(known, has_slots=has_slots, waiters=[])
    sizes = {in_image(each, has_slots=has_slots): size for each, size in stored.items()}
    unknown = sorted(each for each in sizes if known.next_generation <= each < SLOTS_BIT - 1)
    generations = dict(enumerate(known.generations))
    empty = chain([number for number, each in generations.items() if each not in sizes], count(len(generations)))
    source.faults.append(
        "the image's newest meta record is lost: scripts and functions may be outdated; --outdated drop would discard "
        "the whole image"
    )
    source.doubt_all(
        "a FLUSHDB, FLUSHALL or SWAPDB cannot be ruled out without the meta record",
        {prefix_of(each, has_slots=has_slots) for each in unknown},
    )
    for generation, number in zip(unknown, empty, strict=False):
        generations[number] = generation
        source.faults.append(
            f"database {number} receives {counted(sizes[generation], 'key')} whose database is unknown"
        )
    return structs.replace(
        known, generations=[*generations.values()], has_slots=has_slots, waiters=[], ledger=EMPTY_LEDGER,
        next_generation=unknown[-1] + 1 if unknown else known.next_generation,
    )  # fmt: skip


def database_limit(argv: list[bytes]) -> int:
    """The number of databases that a logged command sets; 0 if it sets none."""
    return int(argv[2]) if argv[:2] == [b"REDRAFT", b"DATABASES"] and argv[2].isdigit() else 0


def with_databases(keyspace: KeyspaceMeta, limit: int) -> KeyspaceMeta:
    """The metadata after `Keyspace.set_limit`."""
    empty = Keyspace.load(keyspace.without_key_index(), ())
    empty.set_limit(limit)
    return structs.replace(empty.meta(), key_index=keyspace.key_index)


def databases_needed(log: Iterable[Entry]) -> int:
    """The number of databases that must exist before a log is replayed, because no entry of it creates them."""
    needed = created = 0
    for entry in log:
        for number, argv in entries.commands(entry.data) if entry.kind is EntryKind.NORMAL and entry.data else ():
            if number >= created:
                needed = max(needed, number + 1)
            created = max(created, database_limit(argv))
    return needed
