"""The commands of Bloom filters."""

from __future__ import annotations

from dataclasses import dataclass

from redraft.commands import parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.shared_effects import record_module_call
from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.bloom import (
    EXACT_SIZES,
    MAX_ERROR_RATE,
    NON_SCALING,
    TIGHTENING,
    WIDE_HASHES,
    BloomFilter,
    Header,
    Layer,
    hashes_of,
    plan_layer,
)
from redraft.datatypes.probabilistic.commands import access
from redraft.datatypes.probabilistic.commands.access import EXISTS, NOT_FOUND, required, store, wrong_arity
from redraft.datatypes.probabilistic.rdb_forms.bloom import BloomContent, read_header_chunk
from redraft.datatypes.probabilistic.rdb_forms.chunks import HEADER_CURSOR
from redraft.errors import CommandError, UncatchableError
from redraft.rdb.errors import PayloadError
from redraft.resp.reply import OK, ByProtocol

MAX_CAPACITY, MAX_EXPANSION = 1 << 30, 1 << 15
REDIS_FILTER_BYTES, REDIS_LAYER_BYTES = 32, 64
"""What Redis adds to the bit arrays in the size that it reports."""
_CANNOT_CREATE = "ERR Insufficient memory to create filter"
_BAD_DATA = "ERR received bad data"
_PER_ITEM = "O(k) for each item, where k is the number of hash functions in all sub-filters."

_group = access.Group("bf", "bloom")
_SETS_BITS = access.changes_blocks(lambda bloom: bloom.blocks_per_item, BloomFilter)


@dataclass
class _Settings:
    """The parameters of a new filter, with the defaults of Redis."""

    error_rate: float = 0.01
    capacity: int = 100
    expansion: int = 2
    is_scaling: bool = True

    def first_layer(self) -> Layer:
        """The layers of a scaling filter together stay within its error rate. Raises CommandError."""
        error_rate = min(self.error_rate, MAX_ERROR_RATE) * (TIGHTENING if self.is_scaling else 1)
        if not error_rate:
            raise CommandError("ERR could not create filter")
        layer = plan_layer(self.capacity, error_rate)
        access.limited(layer.size_bytes, _CANNOT_CREATE)
        return layer

    def planned(self) -> BloomFilter:
        """An empty filter without its blocks. Raises CommandError."""
        flags = EXACT_SIZES | WIDE_HASHES | (0 if self.is_scaling else NON_SCALING)
        return BloomFilter(Header(flags, self.expansion, layers=(self.first_layer(),)))

    def create(self) -> BloomFilter:
        """An empty filter. Raises CommandError."""
        bloom = self.planned()
        blocks.append_zeros(bloom.sequences[0], bloom.size_bytes)
        return bloom


def _reserved(argv: list[bytes]) -> _Settings:
    if len(argv) > 7:
        raise wrong_arity(argv)
    settings = _Settings(parse.floating(argv[2], "ERR bad error rate"))
    if not 0 < settings.error_rate < 1:
        raise CommandError("ERR error rate must be in the range (0.000000, 1.000000)")
    settings.capacity = parse.integer(argv[3], "ERR bad capacity")
    if not 1 <= settings.capacity <= MAX_CAPACITY:
        raise CommandError(f"ERR capacity must be in the range [1, {MAX_CAPACITY}]")
    settings.is_scaling = access.maybe_position(argv, b"nonscaling", 4) is None
    if (at := access.maybe_position(argv, b"expansion", 4)) is not None:
        if at + 1 == len(argv):
            raise CommandError("ERR no expansion")
        settings.expansion = parse.integer(argv[at + 1], "ERR bad expansion")
        if settings.expansion and not settings.is_scaling:
            raise CommandError("Nonscaling filters cannot expand")
        if not 0 <= settings.expansion <= MAX_EXPANSION:
            raise CommandError(f"ERR expansion must be in the range [0, {MAX_EXPANSION}]")
        settings.is_scaling = settings.expansion > 0
    return settings


@_group.write(
    "BF.RESERVE", -4, "denyoom fast", summary="Create a Bloom filter",
    complexity="O(N) where N is the size of the filter.",
    syntax="key error-rate:double capacity:integer [EXPANSION expansion:integer] [NONSCALING]",
    growth=access.creates_filter(lambda argv: _reserved(argv).planned()),
)  # fmt: skip
def reserve(context: Context, argv: list[bytes]) -> Reply:
    settings = _reserved(argv)
    if context.collection(argv[1], BloomFilter) is not None:
        raise CommandError(EXISTS)
    store(context, argv[1], settings.create())
    return OK


# Adding items.

_ADDS_ITEMS = access.adds_items(BloomFilter, _Settings().planned())


def _add(context: Context, key: bytes, bloom: BloomFilter, item: bytes) -> bool:
    """Whether the item is new. Raises CommandError if the filter is full."""
    hashes = hashes_of(item)
    if bloom.contains(hashes):
        return False
    next_layer = bloom.maybe_next_layer()
    context.db.begin_change(key, bloom)
    bloom.add(hashes, next_layer)
    return True


def _add_all(context: Context, key: bytes, bloom: BloomFilter, items: list[bytes]) -> Reply:
    """As in Redis, the reply ends at the first error."""
    replies: list[Reply] = []
    try:
        for item in items:
            replies.append(_add(context, key, bloom, item))
    except UncatchableError:
        raise
    except CommandError as error:
        replies.append(error.as_reply())
    return replies


def _record_added(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record a call without the items from the first error on, since a Redis replica may stop at an error."""
    items = argv[2:] if argv[0].lower() == b"bf.madd" else _inserted(argv)[1]
    accepted = len(reply) - isinstance(reply[-1], CommandError)
    record_module_call(context, argv[: len(argv) - len(items) + accepted], reply)


def _found_or_created(context: Context, key: bytes) -> BloomFilter:
    bloom = context.collection(key, BloomFilter)
    return store(context, key, _Settings().create()) if bloom is None else bloom


@_group.write(
    "BF.ADD", 3, summary="Add an item to a Bloom filter", complexity=_PER_ITEM, syntax="key item", traits="light",
    growth=_ADDS_ITEMS, page_growth=_SETS_BITS,
)  # fmt: skip
def add(context: Context, argv: list[bytes]) -> Reply:
    return _add(context, argv[1], _found_or_created(context, argv[1]), argv[2])


@_group.write(
    "BF.MADD", -3, summary="Add items to a Bloom filter", complexity=_PER_ITEM, syntax="key item...",
    effect=_record_added, growth=_ADDS_ITEMS, page_growth=_SETS_BITS,
)  # fmt: skip
def add_many(context: Context, argv: list[bytes]) -> Reply:
    return _add_all(context, argv[1], _found_or_created(context, argv[1]), argv[2:])


def _inserted(argv: list[bytes]) -> tuple[_Settings | None, list[bytes]]:
    """The settings in a call of BF.INSERT, or None if it may not create a filter, and its items."""
    settings, may_create, words = _Settings(), True, iter(argv[2:])

    def argument() -> bytes:
        if (word := next(words, None)) is None:
            raise wrong_arity(argv)
        return word

    while not (option := argument().lower()).startswith(b"i"):
        if option.startswith(b"er"):
            settings.error_rate = parse.floating(argument(), "Bad error rate")
            if not 0 < settings.error_rate < 1:
                raise CommandError("Bad error rate")
        elif option.startswith(b"e"):
            settings.expansion = parse.integer_in(argument(), 0, MAX_EXPANSION, "Bad expansion")
        elif option.startswith(b"c"):
            settings.capacity = parse.integer_in(argument(), 1, MAX_CAPACITY, "Bad capacity")
        elif option.startswith(b"noc"):
            may_create = False
        elif option.startswith(b"n"):
            settings.is_scaling = False
        else:
            raise CommandError("Unknown argument received")
    settings.is_scaling = settings.is_scaling and settings.expansion > 0
    return settings if may_create else None, [argument(), *words]


def _inserted_plan(argv: list[bytes]) -> BloomFilter | None:
    settings, _ = _inserted(argv)
    return None if settings is None else settings.planned()


@_group.write(
    "BF.INSERT", -4, summary="Add items to a Bloom filter, which is created with the given settings if it is missing",
    complexity=_PER_ITEM, effect=_record_added, page_growth=_SETS_BITS,
    growth=access.inserts_items(BloomFilter, _inserted_plan),
    syntax="key [CAPACITY capacity:integer] [ERROR error:double] [EXPANSION expansion:integer] [NOCREATE] [NONSCALING] "
    "ITEMS item...",
)  # fmt: skip
def insert(context: Context, argv: list[bytes]) -> Reply:
    settings, items = _inserted(argv)
    if (bloom := context.collection(argv[1], BloomFilter)) is None:
        if settings is None:
            raise CommandError(NOT_FOUND)
        bloom = store(context, argv[1], settings.create())
    return _add_all(context, argv[1], bloom, items)


# Reads. As in Redis, a key of another type contains no item.


@_group.read(
    "BF.EXISTS", 3, "fast", summary="Tell whether a Bloom filter may have an item", complexity=_PER_ITEM,
    syntax="key item", traits="opaque_reply light",
)  # fmt: skip
def exists(context: Context, argv: list[bytes]) -> Reply:
    bloom = context.get(argv[1])
    return isinstance(bloom, BloomFilter) and bloom.contains(hashes_of(argv[2]))


@_group.read(
    "BF.MEXISTS", -3, "fast", summary="Tell for each item whether a Bloom filter may have it", complexity=_PER_ITEM,
    syntax="key item...",
)  # fmt: skip
def exist(context: Context, argv: list[bytes]) -> Reply:
    bloom = context.get(argv[1])
    return [isinstance(bloom, BloomFilter) and bloom.contains(hashes_of(item)) for item in argv[2:]]


@_group.read("BF.CARD", 2, "fast", summary="Count the distinct items that were added to a Bloom filter", syntax="key")
def cardinality(context: Context, argv: list[bytes]) -> Reply:
    bloom = context.collection(argv[1], BloomFilter)
    return 0 if bloom is None else bloom.header.count


@_group.read(
    "BF.INFO", -2, "fast", summary="Describe a Bloom filter", syntax="key [CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION]"
)
def info(context: Context, argv: list[bytes]) -> Reply:
    if len(argv) > 3:
        raise wrong_arity(argv)
    bloom = required(context, argv[1], BloomFilter, NOT_FOUND)
    header, layers = bloom.header, bloom.header.layers
    by_option = {
        b"capacity": (b"Capacity", sum([layer.capacity for layer in layers])),
        b"size": (b"Size", REDIS_FILTER_BYTES + REDIS_LAYER_BYTES * len(layers) + bloom.size_bytes),
        b"filters": (b"Number of filters", len(layers)),
        b"items": (b"Number of items inserted", header.count),
        b"expansion": (b"Expansion rate", None if header.flags & NON_SCALING else header.expansion),
    }
    if len(argv) == 2:
        return access.fields(dict(by_option.values()))
    if (field := by_option.get(argv[2].lower())) is None:
        raise CommandError("Invalid information value")
    return ByProtocol([field[1]], access.fields(dict([field])))


@_group.read("BF.DEBUG", 2, "fast", summary="Describe the sub-filters of a Bloom filter", syntax="key")
def debug(context: Context, argv: list[bytes]) -> Reply:
    bloom = required(context, argv[1], BloomFilter, NOT_FOUND)
    form = b"bytes:%d bits:%d hashes:%d hashwidth:64 capacity:%d size:%d ratio:%g"
    return [b"size:%d" % bloom.header.count] + [
        form % (layer.size_bytes, layer.bits, layer.hash_count, layer.capacity, count, layer.error_rate)
        for layer, count in zip(bloom.header.layers, bloom.counts(), strict=True)
    ]


# Copying a filter in chunks.


@_group.read(
    "BF.SCANDUMP", 3, summary="Get the next chunk of a Bloom filter", syntax="key iterator:integer",
    complexity="O(N) where N is the size of the chunk.",
)  # fmt: skip
def scan_dump(context: Context, argv: list[bytes]) -> Reply:
    bloom = required(context, argv[1], BloomFilter, NOT_FOUND)
    return BloomContent(bloom).maybe_chunk(parse.integer(argv[2], "Second argument must be numeric")) or (0, b"")


def _described(chunk: bytes) -> tuple[Header, list[tuple[Layer, int]]]:
    """What `read_header_chunk` returns. Raises CommandError if the filter is invalid or too large."""
    try:
        header, layers = read_header_chunk(chunk)
    except PayloadError:
        raise CommandError(_BAD_DATA) from None
    access.limited(sum([layer.size_bytes for layer, _ in layers]), _CANNOT_CREATE)
    return header, layers


def _loaded_plan(argv: list[bytes]) -> BloomFilter:
    header, layers = _described(argv[3])
    header.layers = tuple(layer for layer, _ in layers)
    return BloomFilter(header)


@_group.write(
    "BF.LOADCHUNK", 4, summary="Restore a chunk from BF.SCANDUMP", syntax="key iterator:integer data",
    complexity="O(N) where N is the size of the chunk, or for the first that of the filter.",
    growth=access.creates_filter(_loaded_plan, lambda argv: argv[2] == b"%d" % HEADER_CURSOR),
)  # fmt: skip
def load_chunk(context: Context, argv: list[bytes]) -> Reply:
    key, cursor, data = argv[1], parse.integer(argv[2], "ERR Second argument must be numeric"), argv[3]
    if cursor == HEADER_CURSOR and not context.exists(key):
        header, layers = _described(data)
        bloom = store(context, key, BloomFilter(header))
        for layer, count in layers:
            bloom.append_layer(layer, blocks.append_zeros(bloom.sequences[0], layer.size_bytes))
            header.count += count
        return OK
    bloom = required(context, key, BloomFilter, NOT_FOUND)
    if cursor <= 0 or cursor < len(data):
        raise CommandError(_BAD_DATA)
    if (rest := BloomContent(bloom).maybe_rest_of_layer(cursor - len(data))) is None:
        raise CommandError("ERR invalid offset - no link found")
    if len(data) > rest.size_bytes:
        raise CommandError("ERR invalid chunk - Too big for current filter")
    context.db.begin_change(key, bloom)
    blocks.write(bloom.sequences[0], rest.address, data)
    return OK
