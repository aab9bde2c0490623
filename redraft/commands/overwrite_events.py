"""Derives the `overwritten` (o) and `type_changed` (c) events from the events of writes that replace a whole value."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from redraft.commands.events import Event

KINDS = frozenset("oc")
_TRANSFERS = (b"rename_to", b"copy_to", b"restore")
"""These precede the derived events. All others follow them."""


def with_overwrites(
    events: list[Event], old_types: dict[tuple[int, bytes], bytes | None], type_of: Callable[[int, bytes], bytes | None]
) -> Iterator[Event]:
    """A call's events with the derived ones. `old_types` has the previous types by database and key, and is updated."""
    for event in events:
        _, name, database, key = event
        is_transfer = name in _TRANSFERS
        if is_transfer:
            yield event
        if is_transfer or name == b"set" or name.endswith(b"store"):
            old, new = old_types.get((database, key)), type_of(database, key)
            old_types[database, key] = new
            if old is not None:
                yield Event("o", b"overwritten", database, key)
                if new not in (old, None):
                    yield Event("c", b"type_changed", database, key)
        if not is_transfer:
            yield event
