"""Runs the steps of a long read (`commands.unfinished`) on snapshots of its values, so that it sees one instant."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from typing import Any, cast

from redraft.commands.context import Context
from redraft.commands.unfinished import Steps
from redraft.errors import CommandError
from redraft.keyspace.cold.stored_pages import StoredPages
from redraft.values.btree.paged import Paged
from redraft.values.composite import Composite

RELOADED = "TRYAGAIN the shard's data was reloaded during the command"


def on_snapshots[V: Composite[Any]](
    context: Context, values: Sequence[V], read: Callable[[Sequence[V]], Steps]
) -> Steps:
    """Copy some values now, and return the steps that `read` makes for the copies. Flushes keep their pages until the
    steps end or are dropped. A step raises `RELOADED` if the pages have been given up."""
    snapshots = [value.copy() for value in values]
    steps = read(snapshots)
    paged = [cast(Paged, snapshot) for snapshot in snapshots if isinstance(snapshot, Paged)]
    if not paged:
        return steps
    pages = context.keyspace.cold_store.pages
    pin = (object(), None)
    pages.pins[pin] = paged
    guarded = _while_pinned(steps, pages, pages.rewrites, pin)
    weakref.finalize(guarded, _unpin, pages, pin)  # a generator that never starts runs no `finally`
    return guarded


def _while_pinned(steps: Steps, pages: StoredPages, rewrites: int, pin: tuple[object, None]) -> Steps:
    try:
        while pages.rewrites == rewrites:
            next(steps)
            yield
    except StopIteration as end:
        return end.value
    finally:
        _unpin(pages, pin)
    raise CommandError(RELOADED)


def _unpin(pages: StoredPages, pin: tuple[object, None]) -> None:
    pages.pins.pop(pin, None)
