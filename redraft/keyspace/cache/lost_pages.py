"""Treats an unreadable page like an unreadable cold value (`cold.lost_values`).

A command may have changed the value before it needed the page. So the whole value is withdrawn: either the replica is
repaired from another, or the value is lost. `NO_GENERATION` is reported for a page that only a snapshot has, or a value
that speculation has put under another key.
"""

from __future__ import annotations

from typing import cast

from redraft.keyspace.cache.interfaces import CachedKeyspace
from redraft.keyspace.cache.paging import replace
from redraft.keyspace.cold.marker import marker_of
from redraft.keyspace.cold.store import NO_GENERATION, ColdReadError
from redraft.keyspace.segments import segment_of
from redraft.values.btree.paged import Paged
from redraft.values.value import Value


def on_unreadable(keyspace: CachedKeyspace, number: int, reason: str) -> ColdReadError:
    """Report a page that a command needs, and return the command's error."""
    keyspace.cold_store.pages.unreadable[number] = reason
    error = _maybe_withdraw(keyspace, number, reason)
    return error or ColdReadError(b"", is_lost=keyspace.cold_store.failures.report(NO_GENERATION, b"", reason))


def on_rolled_back(keyspace: CachedKeyspace) -> None:
    """Withdraw the values that a rollback has restored with an unreadable page."""
    cold_store, unreadable = keyspace.cold_store, keyspace.cold_store.pages.unreadable
    cold_store.withdrawn = {name: False for name, is_speculative in cold_store.withdrawn.items() if not is_speculative}
    while unreadable:
        _maybe_withdraw(keyspace, *unreadable.popitem())


def on_uncopied(keyspace: CachedKeyspace, number: int, reason: str) -> None:
    """Report a page that a flush cannot copy, unless later writes have replaced it. Raises ColdReadError if the
    replica has halted."""
    if (error := _maybe_withdraw(keyspace, number, reason)) is not None and not error.is_lost:
        raise error


def _maybe_withdraw(keyspace: CachedKeyspace, number: int, reason: str) -> ColdReadError | None:
    cold_store = keyspace.cold_store
    for database in keyspace.parts():
        for key in sorted({*database.footprint.paged, *database.footprint.uncounted}):
            value: object = database.segments[segment_of(key)].get(key)
            if isinstance(value, Paged) and cold_store.pages.has_page(value, number):
                name = database.generation, key
                is_speculative = keyspace.is_speculative(*name, value)
                replace(database, key, marker_of(cast(Value, value), 0))
                keyspace.remeasure(database)
                del value  # a traceback from `report` would keep its pages
                cold_store.withdrawn.setdefault(name, is_speculative)  # first, because `report` may not return
                if is_speculative:  # the key's own value is intact, and `on_rolled_back` finds the one that is not
                    return ColdReadError(key, is_lost=cold_store.failures.report(NO_GENERATION, b"", reason))
                if is_lost := name in cold_store.failures.lost or cold_store.failures.report(*name, reason):
                    del cold_store.withdrawn[name]
                return ColdReadError(key, is_lost=is_lost)
    return None
