"""How the commands of these types are declared, and how they find and store values."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from redraft.commands import errors
from redraft.commands.command import Basis, Growth, Handler, PageGrowth, RefusedWriteError
from redraft.commands.context import Context
from redraft.commands.growth import source_bytes
from redraft.commands.key_finders import NumkeysFinder
from redraft.commands.page_growth import changed_bytes
from redraft.commands.shared_effects import record_module_call
from redraft.commands.table import command
from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.bloom import BloomFilter
from redraft.datatypes.probabilistic.cuckoo import CuckooFilter
from redraft.errors import CommandError
from redraft.levels import MODULE_TYPES
from redraft.resp.reply import Map, Status
from redraft.values.btree.paged import Paged
from redraft.values.composite import Composite

V = TypeVar("V", bound=Composite[Any])
Filter = TypeVar("Filter", BloomFilter, CuckooFilter)

NOT_FOUND, EXISTS = "ERR not found", "ERR item exists"
"""The errors of the filters' commands."""
MAX_UNSEEN_ITEMS = 100
"""This many items allocate a few megabytes at most, in whatever filter they find."""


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


def required(context: Context, key: bytes, cls: type[V], missing: str) -> V:
    """The value at a key, read-only. Raises CommandError with the text `missing`, or WRONGTYPE."""
    if (value := context.collection(key, cls)) is None:
        raise CommandError(missing)
    return value


def store(context: Context, key: bytes, value: V) -> V:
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
    CommandError, the call is logged only if it succeeds. An existing value counts only with its size, because an
    unapplied write may delete it."""

    def estimate(context: Context, argv: list[bytes]) -> int:
        try:
            size_bytes = size_of(argv)
        except CommandError as error:
            raise RefusedWriteError(error.text) from None
        return max(0, size_bytes - source_bytes(context, argv[1]))

    return Growth(Basis.TARGET, estimate, applies)


def adds_items(cls: type[Filter], planned: Callable[[list[bytes]], Filter | None]) -> Growth:
    """The growth of a write that adds many items to a filter. A call with one item needs no estimate, since it
    allocates only a few blocks. `planned` returns the filter that a call may create, without its blocks."""
    creation = creates(lambda argv: 0 if (new := planned(argv)) is None else new.size_bytes)

    def estimate(context: Context, argv: list[bytes]) -> int:
        created_bytes, count = creation.estimate(context, argv), len(argv) - 2
        value: object = context.get(argv[1])
        if isinstance(value, cls):
            unallocated_bytes = max(0, value.size_bytes - value.memory_bytes())
        elif count > MAX_UNSEEN_ITEMS and not context.writes:
            raise RefusedWriteError("ERR an unapplied write may create the filter")  # only speculation can tell
        else:
            value, unallocated_bytes = planned(argv), 0
        if not isinstance(value, cls):
            return 0
        touched_bytes = count * value.blocks_per_item * blocks.BLOCK_BYTES
        return created_bytes + min(unallocated_bytes + value.growth_bytes(count), touched_bytes)

    return Growth(Basis.TARGET, estimate)


def changes_blocks(blocks_per_item: Callable[[Any], int], cls: type[V]) -> PageGrowth:
    """The page growth of a write that changes some blocks for each argument. Their number depends on the value."""

    def estimate(context: Context, argv: list[bytes]) -> int:
        value: object = context.collection(argv[1], cls)
        if isinstance(value, Paged):
            return changed_bytes(context, value, blocks_per_item(value) * (len(argv) - 2))
        return 0

    return PageGrowth(estimate, is_bounded=lambda _: True)
