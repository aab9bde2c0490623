"""How the commands of these types are declared, and how they find and store values."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.commands import errors
from redraft.commands.command import Basis, Growth, Handler, PageGrowth, RefusedWriteError, UnknownGrowthError
from redraft.commands.context import Context
from redraft.commands.growth import source_bytes
from redraft.commands.key_finders import NumkeysFinder
from redraft.commands.page_growth import changed_bytes
from redraft.commands.shared_effects import record_module_call
from redraft.commands.table import command
from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.rdb_forms.content import AnyFilter
from redraft.errors import CommandError
from redraft.levels import MODULE_TYPES
from redraft.resp.reply import Map, Status
from redraft.values.btree.paged import Paged
from redraft.values.composite import Composite

NOT_FOUND, EXISTS = "ERR not found", "ERR item exists"
"""The errors of the filters' commands."""


class _MergedKeys(NumkeysFinder):
    def __call__(self, argv: list[bytes]) -> list[int]:
        """A call with an invalid number of sources still looks up its destination, whose error comes first."""
        try:
            return super().__call__(argv)
        except CommandError:
            return [1]


MERGED_KEYS = _MergedKeys(position=2, first=1)
"""Finds the keys in `destination numkeys source...`."""


class Group:
    """Declares the commands of one type, each with its key as the first argument."""

    def __init__(self, group: str, category: str) -> None:
        self._command = partial(command, group=group, acl=category, since="8.0.0", level=MODULE_TYPES, keys=(1, 1, 1))

    def read(self, name: str, arity: int, flags: str = "", **details: Any) -> Callable[[Handler], Handler]:
        """Declare a read. No reply of these types tells whether the key exists."""
        defaults: dict[str, Any] = {"access": "RO access", "traits": "opaque_reply"}
        return self._command(name, arity, f"readonly {flags}", **defaults | details)

    def write(self, name: str, arity: int, flags: str = "denyoom", **details: Any) -> Callable[[Handler], Handler]:
        """Declare a write. By default, followers repeat the call, and its keyspace event has the command's name."""
        defaults: dict[str, Any] = {"access": "RW update", "effect": record_module_call, "events": f"d {name.lower()}"}
        return self._command(name, arity, f"write {flags}", **defaults | details)


def required[V: Composite[Any]](context: Context, key: bytes, cls: type[V], missing: str) -> V:
    """The value at a key, read-only. Raises CommandError with the text `missing`, or WRONGTYPE."""
    if (value := context.collection(key, cls)) is None:
        raise CommandError(missing)
    return value


def store[V: Composite[Any]](context: Context, key: bytes, value: V) -> V:
    """Store a new value under a key that does not exist."""
    context.db.delete_if_expired(key, context.now_ms)
    context.db.put(key, value)
    return value


def wrong_arity(argv: list[bytes]) -> CommandError:
    """The error for a number of arguments that the declaration's arity allows and the command does not."""
    return errors.wrong_arity(argv[0].decode().lower())


def maybe_position(argv: list[bytes], keyword: bytes, start: int) -> int | None:
    """The first position of a lower-case keyword in any case, from `start` on."""
    return next((at for at in range(start, len(argv)) if argv[at].lower() == keyword), None)


def fields(named: dict[bytes, Any]) -> Map:
    """The reply of an INFO command."""
    return Map([(Status(name), value) for name, value in named.items()])


def limited(size_bytes: int, error: str) -> int:
    """The size of a new value. Raises RefusedWriteError, whose text begins with `error`, if it is above the limit."""
    if size_bytes > blocks.MAX_BYTES:
        raise RefusedWriteError(f"{error}: {blocks.TOO_LARGE}")
    return size_bytes


def creates(size_of: Callable[[list[bytes]], int], applies: Callable[[list[bytes]], bool] | None = None) -> Growth:
    """The growth of a write that creates a value of a size that follows from its arguments. If `size_of` raises
    CommandError, the call is logged only if it succeeds."""
    return Growth(Basis.TARGET, lambda context, argv: _added_bytes(context, argv, _checked(size_of, argv)), applies)


def creates_filter(
    planned: Callable[[list[bytes]], AnyFilter], applies: Callable[[list[bytes]], bool] | None = None
) -> Growth:
    """Like `creates`. `planned` returns the filter that a call creates, without its blocks."""
    return Growth(Basis.TARGET, lambda context, argv: _created_bytes(context, argv, _checked(planned, argv)), applies)


def inserts_items(
    cls: type[AnyFilter], planned: Callable[[list[bytes]], AnyFilter | None], *, skips_copies: bool = False
) -> Growth:
    """The growth of a write that adds items to a filter. `planned` returns the filter that a call may create, without
    its blocks. With `skips_copies`, the write adds a repeated item once."""

    def estimate(context: Context, argv: list[bytes]) -> int:
        new = _checked(planned, argv)
        items = list(dict.fromkeys(argv[2:])) if skips_copies else argv[2:]
        if isinstance(found := context.get(argv[1]), cls):
            size_bytes = _allocated_bytes(context, found, items)
            if new is None or context.writes:
                return size_bytes
            # An unapplied write may delete the filter. Later estimates already allow for growth if it is steep too.
            if found.grows_steeply:
                new_bytes = _added_bytes(context, argv, new.size_bytes)
            else:
                new_bytes = _created_bytes(context, argv, new)
            return max(size_bytes, new_bytes + new.growth_bytes(items, is_exact=True))
        return 0 if new is None else _created_bytes(context, argv, new) + new.growth_bytes(items, is_exact=True)

    return Growth(Basis.PARAMETERS, estimate)


def adds_items(cls: type[AnyFilter], default: AnyFilter) -> Growth:
    """Like `inserts_items`, for a write whose only arguments are items. It may create a small filter like `default`."""

    def estimate(context: Context, argv: list[bytes]) -> int:
        found = context.get(argv[1])
        return _allocated_bytes(context, found if isinstance(found, cls) else default, argv[2:])

    def max_bytes(argv: list[bytes]) -> int:
        return blocks.MAX_LIST_BYTES + (len(argv) - 2) * cls.max_new_blocks_per_item * blocks.BLOCK_BYTES

    return Growth(Basis.RARE, estimate, max_bytes=max_bytes)


def _checked[T](parse: Callable[[list[bytes]], T], argv: list[bytes]) -> T:
    try:
        return parse(argv)
    except CommandError as error:
        raise RefusedWriteError(error.text) from None


def _added_bytes(context: Context, argv: list[bytes], size_bytes: int) -> int:
    """What a new value adds. An existing one counts only with its size, because an unapplied write may delete it."""
    return max(0, size_bytes - source_bytes(context, argv[1]))


def _created_bytes(context: Context, argv: list[bytes], new: AnyFilter) -> int:
    size_bytes = _added_bytes(context, argv, new.size_bytes)
    if new.grows_steeply and not context.writes:
        raise UnknownGrowthError(size_bytes)
    return size_bytes


def _allocated_bytes(context: Context, value: AnyFilter, items: list[bytes]) -> int:
    """What some more items may allocate, in the layers that a filter has and in new ones."""
    size_bytes = value.growth_bytes(items, is_exact=context.writes)
    if len(value.header.layers) > 1:  # the first layer is allocated whole
        unallocated_bytes = max(0, value.size_bytes - value.memory_bytes())
        size_bytes += min(unallocated_bytes, len(items) * value.new_blocks_per_item * blocks.BLOCK_BYTES)
    return size_bytes


def changes_blocks[V: Composite[Any]](blocks_per_item: Callable[[Any], int], cls: type[V]) -> PageGrowth:
    """The page growth of a write that changes some blocks for each argument. Their number depends on the value."""

    def estimate(context: Context, argv: list[bytes]) -> int:
        value: object = context.collection(argv[1], cls)
        if isinstance(value, Paged):
            return changed_bytes(context, value, blocks_per_item(value) * (len(argv) - 2))
        return 0

    return PageGrowth(estimate, is_bounded=lambda _: True)
