"""The commands of top-k sketches."""

from __future__ import annotations

from operator import attrgetter

from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.shared_effects import record_module_call
from redraft.common.integers import parse_int64
from redraft.datatypes.probabilistic.commands import access
from redraft.datatypes.probabilistic.commands.access import required, store, wrong_arity
from redraft.datatypes.probabilistic.count_min import MAX_DEPTH
from redraft.datatypes.probabilistic.hashing import MASK_32
from redraft.datatypes.probabilistic.top_k import BUCKET, MAX_K, Header, TopK
from redraft.errors import CommandError
from redraft.resp.reply import OK

MAX_INCREMENT = 100_000
_MISSING = "TopK: key does not exist"
_BAD_DECAY = "TopK: invalid decay value. must be '<= 1' & '> 0'"
_BAD_INCREMENT = f"TopK: increment must be an integer greater or equal to 0{' ' * 28}and smaller or equal to 100,000"
_PER_ITEM = "O(d + k) for each item, where d is the depth."

_group = access.Group("topk", "topk")
_CHANGES_BUCKETS = access.changes_blocks(lambda sketch: sketch.header.depth, TopK)


def _reserved(argv: list[bytes]) -> tuple[Header, int]:
    """The header of a new sketch, and its size."""
    header = Header(parse.integer_in(argv[2], 1, MASK_32, "TopK: invalid k"), width=8, depth=7, decay=0.9)
    if len(argv) == 6:
        header.width = parse.integer_in(argv[3], 1, MASK_32, "TopK: invalid width")
        header.depth = parse.integer_in(argv[4], 1, MASK_32, "TopK: invalid depth")
        header.decay = parse.floating(argv[5], _BAD_DECAY)
    if not 0 < header.decay <= 1:
        raise CommandError(_BAD_DECAY)
    if header.k > MAX_K:
        raise CommandError(f"TopK: invalid k: the maximum is {MAX_K}")
    if header.depth > MAX_DEPTH:
        raise CommandError(f"TopK: invalid depth: the maximum is {MAX_DEPTH}")
    size_bytes = (header.width * header.depth + 2 * header.k) * BUCKET.size
    return header, access.limited(size_bytes, "ERR Insufficient memory to create topk data structure")


@_group.write(
    "TOPK.RESERVE", -3, "denyoom fast", summary="Create a top-k sketch",
    complexity="O(N) where N is the size of the sketch.",
    syntax="key topk:integer [width:integer depth:integer decay:double]",
    growth=access.creates(lambda argv: _reserved(argv)[1]),
)  # fmt: skip
def reserve(context: Context, argv: list[bytes]) -> Reply:
    if len(argv) not in (3, 6):
        raise wrong_arity(argv)
    if context.exists(argv[1]):
        raise CommandError("TopK: key already exists")
    store(context, argv[1], TopK.empty(_reserved(argv)[0]))
    return OK


def _count(context: Context, key: bytes, sketch: TopK, items: list[bytes], amounts: list[int]) -> list[Reply]:
    if not amounts:
        return []
    context.db.begin_change(key, sketch)
    return list(map(sketch.add, items, amounts))


@_group.write(
    "TOPK.ADD", -3, summary="Count items in a top-k sketch, and get those that they expel", complexity=_PER_ITEM,
    syntax="key item...", access="RW access update", page_growth=_CHANGES_BUCKETS,
)  # fmt: skip
def add(context: Context, argv: list[bytes]) -> Reply:
    return _count(context, argv[1], required(context, argv[1], TopK, _MISSING), argv[2:], [1] * (len(argv) - 2))


def _record_counted(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record a call without the items that were refused, since a Redis replica may stop at an error."""
    refused = sum([isinstance(each, CommandError) for each in reply])
    record_module_call(context, argv[: len(argv) - 2 * refused], reply)


@_group.write(
    "TOPK.INCRBY", -4, summary="Count items several times in a top-k sketch, and get those that they expel",
    complexity=_PER_ITEM, syntax="key {item increment}...", access="RW access update",
    effect=_record_counted, page_growth=_CHANGES_BUCKETS,
)  # fmt: skip
def increment(context: Context, argv: list[bytes]) -> Reply:
    """As in Redis, the items before an invalid increment are counted. Its error is the reply for each of the others."""
    if len(argv) % 2:
        raise wrong_arity(argv)
    sketch, items, amounts = required(context, argv[1], TopK, _MISSING), argv[2::2], []
    for amount in map(parse_int64, argv[3::2]):
        if amount is None or not 0 <= amount <= MAX_INCREMENT:
            break
        amounts.append(amount)
    refusals = [CommandError(_BAD_INCREMENT)] * (len(items) - len(amounts))
    return _count(context, argv[1], sketch, items, amounts) + refusals


@_group.read(
    "TOPK.QUERY", -3, summary="Tell for each item whether it is among the top k", complexity=_PER_ITEM,
    syntax="key item...",
)  # fmt: skip
def query(context: Context, argv: list[bytes]) -> Reply:
    return list(map(required(context, argv[1], TopK, _MISSING).contains, argv[2:]))


@_group.read(
    "TOPK.COUNT", -3, summary="Estimate the counts of items in a top-k sketch", complexity=_PER_ITEM,
    syntax="key item...",
)  # fmt: skip
def count(context: Context, argv: list[bytes]) -> Reply:
    return list(map(required(context, argv[1], TopK, _MISSING).estimate, argv[2:]))


@_group.read(
    "TOPK.LIST", -2, summary="List the top k items, the most frequent first", complexity="O(k*log(k))",
    syntax="key [WITHCOUNT]",
)  # fmt: skip
def list_items(context: Context, argv: list[bytes]) -> Reply:
    if len(argv) > 3:
        raise wrong_arity(argv)
    with_counts = len(argv) == 3
    if with_counts and not b"withcount".startswith(argv[2].lower()):
        raise CommandError("WITHCOUNT keyword expected")
    sketch = required(context, argv[1], TopK, _MISSING)
    context.require_room(sketch)
    entries = sorted(filter(attrgetter("occurrences"), sketch.entries()), key=attrgetter("occurrences"), reverse=True)
    if with_counts:
        return [part for entry in entries for part in (entry.maybe_item, entry.occurrences)]
    return [entry.maybe_item for entry in entries]


@_group.read("TOPK.INFO", 2, "fast", summary="Describe a top-k sketch", syntax="key")
def info(context: Context, argv: list[bytes]) -> Reply:
    header = required(context, argv[1], TopK, _MISSING).header
    return access.fields({b"k": header.k, b"width": header.width, b"depth": header.depth, b"decay": header.decay})
