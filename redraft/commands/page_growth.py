"""Size estimates for writes that need much of a paged value in memory at once (see `commands.growth`).

Such a write holds the members that it returns, and every page that it changes until the next flush. That matters only
if a value is large beside the node's memory, so the estimates are attached to their commands only then.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from redraft.commands import lists, parse, sorted_set_pops, sorted_set_ranges
from redraft.commands.command import Basis, Growth, Kind
from redraft.commands.context import Context
from redraft.commands.growth import Estimate
from redraft.commands.table import CommandTable
from redraft.values.paged.list import PagedList
from redraft.values.paged.sorted_set import PagedSortedSet
from redraft.values.paged.stream import PagedStream
from redraft.values.pages.paged import Paged

UNCHECKED_BYTES = 8 << 20
"""A full node must still accept the removals that free its memory."""
PAGES_PER_MEMBER = 4
"""Removing a member of a set or sorted set changes about this many pages."""
KEYED_GROUPS = ("hash", "set", "sorted-set", "geo")


def _changed_bytes(context: Context, value: Paged, pages: int) -> int:
    return min(value.memory_bytes(), pages * context.keyspace.cache.pages.page_bytes)


def _removed_bytes(context: Context, key: bytes, count: int) -> int:
    value: object = context.get(key)
    if not isinstance(value, Paged):
        return 0
    changed_bytes = 0 if isinstance(value, PagedList) else _changed_bytes(context, value, PAGES_PER_MEMBER * count)
    return value.plain_bytes(count) + changed_bytes


def _pop(context: Context, argv: list[bytes]) -> int:
    return _removed_bytes(context, argv[1], parse.integer(argv[2])) if len(argv) > 2 else 0


def _pop_first(
    parse_call: Callable[[list[bytes], int], tuple[list[bytes], int, bool]], context: Context, argv: list[bytes]
) -> int:
    keys, count, _ = parse_call(argv, 1 + argv[0].lower().startswith(b"b"))
    return max(_removed_bytes(context, key, count) for key in keys)


def _remove_range(context: Context, argv: list[bytes]) -> int:
    if not isinstance(value := context.get(argv[1]), PagedSortedSet):
        return 0
    count = sorted_set_ranges.count_removed(value, argv)
    return 0 if count == len(value) else _removed_bytes(context, argv[1], count)


def _lrem(context: Context, argv: list[bytes]) -> int:
    if not isinstance(value := context.get(argv[1]), PagedList):
        return 0
    most_bytes = _changed_bytes(context, value, abs(parse.integer(argv[2])) or len(value))
    return _changed_bytes(context, value, value.count_pages_with(argv[3])) if most_bytes > UNCHECKED_BYTES else 0


def _xautoclaim(context: Context, argv: list[bytes]) -> int:
    stream, words = context.get(argv[1]), [word.lower() for word in argv[6:-1]]
    if not isinstance(stream, PagedStream) or argv[2] not in stream.groups or b"count" not in words:
        return 0
    return stream.plain_bytes(min(len(stream.groups[argv[2]]), parse.integer(argv[7 + words.index(b"count")])))


def _delconsumer(context: Context, argv: list[bytes]) -> int:
    stream = context.get(argv[2])
    if not isinstance(stream, PagedStream) or (group := stream.groups.get(argv[3])) is None:
        return 0
    owned = len(group.owned_by(argv[4]))  # only a page that keeps some entries stays in memory
    pending_bytes = sum([tree.size_bytes for tree in stream.trees()[1:]])
    return min(pending_bytes, _changed_bytes(context, stream, 2 * min(owned, len(group) - owned)))


def _by_arguments(context: Context, argv: list[bytes]) -> int:
    value = context.get(argv[1])
    return _changed_bytes(context, value, len(argv) // 2) if isinstance(value, Paged) else 0


_ESTIMATES: dict[str, Estimate] = {
    "lpop rpop spop zpopmin zpopmax": _pop,
    "lmpop blmpop": partial(_pop_first, lists.parse_mpop),
    "zmpop bzmpop": partial(_pop_first, sorted_set_pops.parse_mpop),
    "zremrangebyrank zremrangebyscore zremrangebylex": _remove_range,
    "lrem": _lrem,
    "xautoclaim": _xautoclaim,
    "xgroup|delconsumer": _delconsumer,
    "xack xdel xclaim xnack xdelex xackdel": _by_arguments,
}


def _if_large(estimate: Estimate, context: Context, argv: list[bytes]) -> int:
    return size if (size := estimate(context, argv)) > UNCHECKED_BYTES else 0


class PageGrowth:
    """Attaches the estimates to one node's commands, and detaches them again."""

    def __init__(self, table: CommandTable) -> None:
        named = {table.find(name.encode()): each for names, each in _ESTIMATES.items() for name in names.split()}
        self._growth = {
            command: Growth(Basis.TARGET, partial(_if_large, named.get(command, _by_arguments)))
            for command in dict.fromkeys([*table, *filter(None, named)])
            if command.growth is None and command.kind is Kind.DATA_WRITE
            if command in named or (command.group in KEYED_GROUPS and command.arity < 0 and command.last_key == 1)
        }
        self.is_attached = False

    def set_attached(self, *, is_attached: bool) -> None:
        """Have writes estimated, or not. This affects only their admission."""
        if is_attached != self.is_attached:
            self.is_attached = is_attached
            for command, growth in self._growth.items():
                command.growth = growth if is_attached else None
