"""Scopes, which are single keys or whole databases, and the footprints that consist of them (`commands.footprint`)."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass

Scope = tuple[int | None, bytes | None]
"""(database, key) for one key, (database, None) for a whole database, or `ALL_DATABASES`."""
ALL_DATABASES: Scope = (None, None)


@dataclass(slots=True)  # freezing it would double the cost of `footprint`
class Footprint:
    """What one call may access. Scopes may repeat and overlap. Treat it as immutable."""

    reads: Sequence[Scope] = ()
    writes: Sequence[Scope] = ()
    """The call may also look these up, but needs their old values only if they are in `reads`."""

    @property
    def scopes(self) -> list[Scope]:
        """Everything that is read or written."""
        return [*self.reads, *self.writes]


def covers(scopes: Container[Scope], scope: Scope) -> bool:
    """Whether one of `scopes` includes all of `scope`."""
    return scope in scopes or (scope[0], None) in scopes or ALL_DATABASES in scopes


def key_names(scopes: Iterable[Scope]) -> list[bytes]:
    """The names of the single keys among `scopes`."""
    return [key for _, key in scopes if key is not None]
