"""Replaces the lost meta record of an image whose keys are readable (`redraft repair`).

That record assigns generations to databases. An older one, or the initial assignment, is right unless a database was
flushed or swapped since. Unknown generations are given to the empty databases, in ascending order.
"""

from __future__ import annotations

from collections import Counter
from itertools import chain, count

from msgspec import structs

from redraft.common.plural import counted
from redraft.keyspace import idempotency
from redraft.keyspace.image_keys import SLOTS_BIT, in_image
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.transactions import EMPTY_LEDGER
from redraft.server.recovery.repair_image import ImageSource


def infer_keyspace(source: ImageSource) -> tuple[KeyspaceMeta, list[str]]:
    """Return metadata that covers the readable keys, and a description of what it assumes."""
    known = source.point.keyspace if source.point else Keyspace().meta()
    stored = Counter(int.from_bytes(record.key[:4], "big") for record in source.records())
    has_slots = known.has_slots or any(SLOTS_BIT <= each < idempotency.GENERATION for each in stored)
    sizes = {in_image(each, has_slots=has_slots): size for each, size in stored.items()}
    unknown = sorted(each for each in sizes if known.next_generation <= each < SLOTS_BIT - 1)
    generations = dict(enumerate(known.generations))
    empty = chain([number for number, each in generations.items() if each not in sizes], count(len(generations)))
    notes = [
        "the image's newest meta record is lost: scripts, functions and the effects of FLUSHDB, FLUSHALL and SWAPDB "
        "may be outdated; --outdated drop would discard the whole image"
    ]
    for generation, number in zip(unknown, empty, strict=False):
        generations[number] = generation
        notes.append(f"database {number} receives {counted(sizes[generation], 'key')} whose database is unknown")
    return structs.replace(
        known, generations=[*generations.values()], has_slots=has_slots, waiters=[], ledger=EMPTY_LEDGER,
        next_generation=unknown[-1] + 1 if unknown else known.next_generation,
    ), notes  # fmt: skip
