"""A replica's figures for FT.INFO."""

from __future__ import annotations

from itertools import islice, takewhile

import numpy

from redraft.search.index.columns import used_terms
from redraft.search.index.contents import Index
from redraft.search.index.layouts import FAILURE, GAP, TERMS
from redraft.search.index.snapshot import Snapshot
from redraft.search.messages import Progress
from redraft.search.work import Steps

COUNTED_KEYS = 2000
COUNTED_TERMS = 50_000
"""If a field's segments have more terms together, their number is estimated from a sample of this size."""


def progress_of_build(index: Index) -> Progress:
    """The keys are not counted by prefix if that would take long."""
    database, keys = index.database, 0
    for prefix in index.prefixes:
        keys += len([*takewhile(lambda key: key.startswith(prefix), islice(database.keys_from(prefix), COUNTED_KEYS))])  # noqa: B023
        if keys >= COUNTED_KEYS:
            keys = database.size
            break
    return Progress(index.size, max(1, keys - index.size), 0, index.memory_bytes(), 0, None)


def progress_of(snapshot: Snapshot) -> Steps[Progress]:
    """The figures of a built index."""
    documents, terms, failures, firsts = 0, 0, 0, []
    for table, visible, failed in snapshot.views:
        documents += int(numpy.count_nonzero(visible))
        if failed is not None and len(positions := failed.nonzero()[0]):
            failures += len(positions)
            firsts.append((table.keys[positions[0]], table.columns[FAILURE].cells(positions[:1])[0].decode()))
        yield 10
    for field in snapshot.index.schema.text_fields():
        terms += yield from _count_terms(snapshot, field.name)
    return Progress(documents, 0, terms, snapshot.index.memory_bytes(), failures, min(firsts, default=None))


def _count_terms(snapshot: Snapshot, name: bytes) -> Steps[int]:
    columns = [(each.table.columns[TERMS, name], each.visible) for each in snapshot.views]
    divisor, found = 1 + sum([len(each.terms) for each, _ in columns]) // COUNTED_TERMS, set[bytes]()
    for column, visible in columns:
        assert column.hashes is not None
        sampled = column.hashes <= ((1 << 64) - 1) // divisor
        if divisor == 1:
            sampled &= yield from used_terms(column, visible.nonzero()[0])
        for codes in numpy.array_split(sampled.nonzero()[0], 1 + len(sampled) // divisor // 1024):
            found.update(map(column.terms.__getitem__, codes.tolist()))
            yield 20 + len(codes) / 5
    return divisor * (len(found) - (GAP in found))
