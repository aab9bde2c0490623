"""Runs a long read of a set in time slices (`commands.unfinished`), on a snapshot, so that it sees one instant."""

from __future__ import annotations

from collections.abc import Callable

from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.unfinished import Steps, Unfinished, finished
from redraft.datatypes.vectorset.vector_set import VectorSet
from redraft.errors import CommandError
from redraft.keyspace.cold.stored_pages import StoredPages
from redraft.values.btree.paged import Paged

_RELOADED = "TRYAGAIN the shard's data was reloaded during the command"


def read_in_steps(context: Context, value: VectorSet, read: Callable[[VectorSet], Steps]) -> Reply:
    """The reply that `read` computes from a set, or `Unfinished` if the command may continue later."""
    if not context.continues_in:
        return finished(read(value))
    snapshot = value.copy()
    steps = read(snapshot)
    pages = context.keyspace.cold_store.pages
    return Unfinished(_with_pinned(pages, snapshot, steps) if isinstance(snapshot, Paged) else steps)


def _with_pinned(pages: StoredPages, snapshot: Paged, steps: Steps) -> Steps:
    """Keep flushes from deleting the snapshot's pages. The dispatcher runs the first step at once."""
    pin, rewrites = (steps, None), pages.rewrites
    pages.pins[pin] = [snapshot]
    try:
        while pages.rewrites == rewrites:
            next(steps)
            yield
    except StopIteration as end:
        return end.value
    finally:
        pages.pins.pop(pin, None)
    raise CommandError(_RELOADED)
