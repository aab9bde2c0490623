"""Shared size estimates for writes that can allocate far more memory than the size of their request.

Such a write declares `growth=` (`commands.command.Growth`). Every other write allocates memory in proportion to its
request. An estimate that only one module needs is beside its handler.

Only the leader uses the estimates, before it logs a write (`node.replica.memory.write_quota`), so they need not agree
across replicas. An estimate has no side effects, and may raise CommandError for a call that will fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from redraft.commands.command import Basis, Growth
from redraft.commands.context import Context
from redraft.keyspace.sizes import plain_bytes
from redraft.values.paged.string import AnyString
from redraft.values.sorted_set import SortedSet

Estimate = Callable[[Context, list[bytes]], int]

RELOCATES = Growth(Basis.RELOCATION, lambda _context, _argv: 0)
"""The growth of a write that allocates nothing, but moves data out of a key."""
MOVES_KEYS = RELOCATES._replace(replaces_key=True)
"""The growth of a write that moves whole values."""
LINKS = Growth(Basis.LINKS, lambda _context, _argv: 0, lambda _: False)
"""The growth of a write that allocates in proportion to its request, but declares `links` (`commands.links`)."""


def extension_bytes(context: Context, key: bytes, length: int) -> int:
    """The bytes that the string at a key lacks to have a length."""
    value = context.get(key)
    return max(0, length - len(value)) if isinstance(value, AnyString) else length


def source_bytes(context: Context, key: bytes, members: int | None = None) -> int:
    """The size of a value, or of a given number of the members of a sorted set."""
    value = context.get(key)
    if value is None:
        return 0
    return value.subset_bytes(members) if members is not None and isinstance(value, SortedSet) else plain_bytes(value)


def of_sources(combine: Callable[[Iterable[int]], int], start: int, stop: int | None = None) -> Estimate:
    """Estimate by combining the sizes of the keys in `argv[start:stop]`."""
    return lambda context, argv: combine(source_bytes(context, key) for key in set(argv[start:stop]))


def has_store_option(argv: list[bytes]) -> bool:
    """Whether a call of SORT or GEORADIUS may store its result."""
    return any(word.lower() in (b"store", b"storedist") for word in argv[2:])
