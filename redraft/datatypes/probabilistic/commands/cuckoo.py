"""The commands of cuckoo filters."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from redraft.commands import parse
from redraft.commands.command import PageGrowth, Reply
from redraft.commands.context import Context
from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.commands import access
from redraft.datatypes.probabilistic.commands.access import EXISTS, NOT_FOUND, required, store, wrong_arity
from redraft.datatypes.probabilistic.cuckoo import CuckooFilter, Header, Layer, probe_of
from redraft.datatypes.probabilistic.rdb_forms.chunks import HEADER_CURSOR
from redraft.datatypes.probabilistic.rdb_forms.cuckoo import CuckooContent, read_header_chunk
from redraft.errors import CommandError
from redraft.rdb.errors import PayloadError
from redraft.resp.reply import OK, ByProtocol
from redraft.values.btree.paged import Paged

MAX_CAPACITY = 1 << 30
MAX_EXPANSIONS = 32
"""A filter with this many layers takes no further command that adds items."""
REDIS_FILTER_BYTES, REDIS_LAYER_BYTES = 40, 16
"""What Redis adds to the tables in the size that it reports."""
ADDED, PRESENT, FULL = 1, 0, -1
"""The outcomes of adding an item."""
_INVALID_POSITION = "Invalid position"
_PER_ITEM = "O(k) for each item, where k is the number of sub-filters."
_PER_ADDITION = "O(k + i) for each item, where k is the number of sub-filters and i is MAXITERATIONS."

_group = access.Group("cf", "cuckoo")
_MOVES_FINGERPRINTS = access.changes_blocks(lambda cuckoo: cuckoo.blocks_per_item, CuckooFilter)


class _Plan(NamedTuple):
    """An empty filter that is not allocated yet."""

    header: Header
    bucket_counts: list[int]

    def _check_size(self) -> None:
        access.limited(sum(self.bucket_counts) * self.header.bucket_size, "Couldn't create Cuckoo Filter")

    def planned(self) -> CuckooFilter:
        """The filter without its blocks. Raises CommandError if it is too large."""
        self._check_size()
        layers = tuple(Layer(bucket_count, address=0) for bucket_count in self.bucket_counts)
        return CuckooFilter(replace(self.header, layers=layers))

    def create(self) -> CuckooFilter:
        """Raises CommandError if it is too large."""
        self._check_size()
        cuckoo = CuckooFilter(self.header)
        for bucket_count in self.bucket_counts:
            cuckoo.append_layer(bucket_count)
        return cuckoo


def _plan(capacity: int = 1024, bucket_size: int = 2, max_iterations: int = 20, expansion: int = 1) -> _Plan:
    """The defaults are those of Redis."""
    header = Header(bucket_size, max_iterations, expansion and _next_power_of_2(expansion))
    return _Plan(header, [_next_power_of_2(capacity // bucket_size)])


def _next_power_of_2(number: int) -> int:
    return 1 << (number - 1).bit_length()


def _reserved(argv: list[bytes]) -> _Plan:
    if len(argv) % 2 == 0:
        raise wrong_arity(argv)
    capacity, settings = parse.integer(argv[2], "Bad capacity"), {}
    for keyword, name, low, high in (
        ("MAXITERATIONS", "max_iterations", 1, (1 << 16) - 1),
        ("BUCKETSIZE", "bucket_size", 1, 255),
        ("EXPANSION", "expansion", 0, 1 << 15),
    ):
        if (at := access.maybe_position(argv, keyword.lower().encode(), 3)) is not None:
            settings[name] = parse.integer(argv[at + 1] if at + 1 < len(argv) else b"", f"Couldn't parse {keyword}")
            if not low <= settings[name] <= high:
                raise CommandError(f"{keyword}: value must be in the range [{low}, {high}]")
    plan = _plan(capacity, **settings)
    if not 2 * plan.header.bucket_size <= capacity <= MAX_CAPACITY:
        raise CommandError(f"Capacity must be in the range [2 * BUCKETSIZE, {MAX_CAPACITY}]")
    return plan


@_group.write(
    "CF.RESERVE", -3, "denyoom fast", summary="Create a cuckoo filter",
    complexity="O(N) where N is the size of the filter.",
    growth=access.creates_filter(lambda argv: _reserved(argv).planned()),
    syntax="key capacity:integer [BUCKETSIZE bucketsize:integer] [MAXITERATIONS maxiterations:integer] "
    "[EXPANSION expansion:integer]",
)  # fmt: skip
def reserve(context: Context, argv: list[bytes]) -> Reply:
    plan = _reserved(argv)
    if context.collection(argv[1], CuckooFilter) is not None:
        raise CommandError(EXISTS)
    store(context, argv[1], plan.create())
    return OK


# Adding and deleting items.

_ADDS_ITEM = access.adds_items(CuckooFilter, _plan().planned())


def _add_all(context: Context, argv: list[bytes], plan: _Plan | None, items: list[bytes]) -> list[int]:
    """The outcome for each item. A missing filter is created by the plan. A command that ends in NX adds no copies."""
    key, adds_copies = argv[1], not argv[0].lower().endswith(b"nx")
    if (cuckoo := context.collection(key, CuckooFilter)) is None:
        if plan is None:
            raise CommandError(NOT_FOUND)
        cuckoo = store(context, key, plan.create())
    if len(cuckoo.header.layers) >= MAX_EXPANSIONS:
        raise CommandError("Maximum expansions reached")
    outcomes = []
    for probe in map(probe_of, items):
        if not adds_copies and cuckoo.contains(probe):
            outcomes.append(PRESENT)
        elif (insertion := cuckoo.maybe_insertion(probe)) is None:
            outcomes.append(FULL)
        else:
            context.db.begin_change(key, cuckoo)
            cuckoo.insert(insertion)
            outcomes.append(ADDED)
    return outcomes


@_group.write(
    "CF.ADDNX", 3, summary="Add an item to a cuckoo filter unless it may have it", complexity=_PER_ADDITION,
    syntax="key item", traits="light", growth=_ADDS_ITEM, page_growth=_MOVES_FINGERPRINTS,
)  # fmt: skip
@_group.write(
    "CF.ADD", 3, summary="Add an item to a cuckoo filter", complexity=_PER_ADDITION, syntax="key item", traits="light",
    growth=_ADDS_ITEM, page_growth=_MOVES_FINGERPRINTS,
)  # fmt: skip
def add(context: Context, argv: list[bytes]) -> Reply:
    (outcome,) = _add_all(context, argv, _plan(), argv[2:])
    if outcome == FULL:
        raise CommandError("Filter is full")
    return outcome == ADDED


def _inserted(argv: list[bytes]) -> tuple[_Plan | None, list[bytes]]:
    """The plan in a call of CF.INSERT, or None if it may not create a filter, and its items."""
    plan, may_create, words = _plan(), True, iter(argv[2:])

    def argument() -> bytes:
        if (word := next(words, None)) is None:
            raise wrong_arity(argv)
        return word

    while not (option := argument().lower()).startswith(b"i"):
        if option.startswith(b"c"):
            capacity = parse.integer(argument(), "Bad capacity")
            if not 2 * plan.header.bucket_size <= capacity <= MAX_CAPACITY:
                raise CommandError(f"Capacity must be in the range [cf-bucket-size * 2, {MAX_CAPACITY}]")
            plan = _plan(capacity)
        elif option.startswith(b"n"):
            may_create = False
        else:
            raise CommandError("Unknown argument received")
    return plan if may_create else None, [argument(), *words]


def _inserted_plan(argv: list[bytes]) -> CuckooFilter | None:
    """The filter that a call of CF.INSERT may create, without its blocks."""
    plan, _ = _inserted(argv)
    return None if plan is None else plan.planned()


_INSERTS = {
    "syntax": "key [CAPACITY capacity:integer] [NOCREATE] ITEMS item...", "complexity": _PER_ADDITION,
    "page_growth": _MOVES_FINGERPRINTS,
}  # fmt: skip


@_group.write(
    "CF.INSERT", -4, "denyoom", summary="Add items to a cuckoo filter",
    growth=access.inserts_items(CuckooFilter, _inserted_plan), **_INSERTS,
)  # fmt: skip
def insert(context: Context, argv: list[bytes]) -> Reply:
    outcomes = _add_all(context, argv, *_inserted(argv))
    return ByProtocol(outcomes, [outcome == ADDED for outcome in outcomes])


@_group.write(
    "CF.INSERTNX", -4, "denyoom", summary="Add those items that a cuckoo filter does not have",
    growth=access.inserts_items(CuckooFilter, _inserted_plan, skips_copies=True), **_INSERTS,
)  # fmt: skip
def insert_new(context: Context, argv: list[bytes]) -> Reply:
    return _add_all(context, argv, *_inserted(argv))


def _compacted_bytes(context: Context, argv: list[bytes]) -> int:
    """A compaction may change every block, and so may the deletion that begins one."""
    cuckoo = context.collection(argv[1], CuckooFilter)
    if cuckoo is None or not (len(argv) == 2 or cuckoo.compacts_after_deletion()):
        return 0
    return cuckoo.size_bytes if issubclass(type(cuckoo), Paged) else 0


def _maybe_filter(context: Context, key: bytes) -> CuckooFilter | None:
    """For the commands to which, as in Redis, a key of another type is missing."""
    value = context.get(key)
    return value if isinstance(value, CuckooFilter) else None


@_group.write(
    "CF.DEL", 3, "fast", summary="Delete one copy of an item from a cuckoo filter", syntax="key item",
    complexity="O(k) where k is the number of sub-filters, but O(N) in their size if the call compacts them.",
    access="RW delete", page_growth=PageGrowth(_compacted_bytes, is_bounded=lambda _: True),
)  # fmt: skip
def delete(context: Context, argv: list[bytes]) -> Reply:
    if (cuckoo := _maybe_filter(context, argv[1])) is None:
        raise CommandError("Not found")
    probe = probe_of(argv[2])
    if (address := cuckoo.maybe_address(probe, probe.fingerprint)) is None:
        return False
    context.db.begin_change(argv[1], cuckoo)
    cuckoo.delete(address)
    return True


@_group.write(
    "CF.COMPACT", 2, "", summary="Move the items of a cuckoo filter to its earlier sub-filters", syntax="key",
    complexity="O(k*N) where k is the number of sub-filters and N is their size.",
    page_growth=PageGrowth(_compacted_bytes),
)  # fmt: skip
def compact(context: Context, argv: list[bytes]) -> Reply:
    if (cuckoo := _maybe_filter(context, argv[1])) is None:
        raise CommandError("Cuckoo filter was not found")
    context.db.begin_change(argv[1], cuckoo)
    cuckoo.compact(is_thorough=True)
    return OK


# Reads.


@_group.read(
    "CF.EXISTS", 3, "fast", summary="Tell whether a cuckoo filter may have an item", complexity=_PER_ITEM,
    syntax="key item", traits="opaque_reply light",
)  # fmt: skip
def exists(context: Context, argv: list[bytes]) -> Reply:
    return exist(context, argv)[0]


@_group.read(
    "CF.MEXISTS", -3, "fast", summary="Tell for each item whether a cuckoo filter may have it", complexity=_PER_ITEM,
    syntax="key item...",
)  # fmt: skip
def exist(context: Context, argv: list[bytes]) -> Reply:
    cuckoo = _maybe_filter(context, argv[1])
    return [cuckoo is not None and cuckoo.contains(probe_of(item)) for item in argv[2:]]


@_group.read(
    "CF.COUNT", 3, "fast", summary="Estimate the copies of an item in a cuckoo filter", complexity=_PER_ITEM,
    syntax="key item",
)  # fmt: skip
def count(context: Context, argv: list[bytes]) -> Reply:
    cuckoo = _maybe_filter(context, argv[1])
    return 0 if cuckoo is None else cuckoo.count(probe_of(argv[2]))


@_group.read("CF.INFO", 2, "fast", summary="Describe a cuckoo filter", syntax="key")
def info(context: Context, argv: list[bytes]) -> Reply:
    cuckoo = required(context, argv[1], CuckooFilter, NOT_FOUND)
    header = cuckoo.header
    return access.fields(
        {
            b"Size": REDIS_FILTER_BYTES + REDIS_LAYER_BYTES * len(header.layers) + cuckoo.size_bytes,
            b"Number of buckets": header.layers[0].bucket_count,
            b"Number of filters": len(header.layers),
            b"Number of items inserted": header.count,
            b"Number of items deleted": header.deletions,
            b"Bucket size": header.bucket_size,
            b"Expansion rate": header.expansion,
            b"Max iterations": header.max_iterations,
        }
    )


@_group.read("CF.DEBUG", 2, "fast", summary="Describe a cuckoo filter in one line", syntax="key")
def debug(context: Context, argv: list[bytes]) -> Reply:
    header = required(context, argv[1], CuckooFilter, NOT_FOUND).header
    return b"bktsize:%d buckets:%d items:%d deletes:%d filters:%d max_iterations:%d expansion:%d" % (
        header.bucket_size, header.layers[0].bucket_count, header.count, header.deletions, len(header.layers),
        header.max_iterations, header.expansion,
    )  # fmt: skip


# Copying a filter in chunks.


@_group.read(
    "CF.SCANDUMP", 3, summary="Get the next chunk of a cuckoo filter", syntax="key iterator:integer",
    complexity="O(N) where N is the size of the chunk.",
)  # fmt: skip
def scan_dump(context: Context, argv: list[bytes]) -> Reply:
    cursor = parse.integer_in(argv[2], 0, 1 << 63, _INVALID_POSITION)
    cuckoo = required(context, argv[1], CuckooFilter, NOT_FOUND)
    return (cuckoo.header.count and CuckooContent(cuckoo).maybe_chunk(cursor)) or (0, None)


def _described(chunk: bytes) -> _Plan:
    try:
        return _Plan(*read_header_chunk(chunk))
    except PayloadError:
        raise CommandError("Invalid header") from None


@_group.write(
    "CF.LOADCHUNK", 4, summary="Restore a chunk from CF.SCANDUMP", syntax="key iterator:integer data",
    complexity="O(N) where N is the size of the chunk, or for the first that of the filter.",
    growth=access.creates_filter(
        lambda argv: _described(argv[3]).planned(), lambda argv: argv[2] == b"%d" % HEADER_CURSOR
    ),
)  # fmt: skip
def load_chunk(context: Context, argv: list[bytes]) -> Reply:
    key, cursor, data = argv[1], parse.integer(argv[2], _INVALID_POSITION), argv[3]
    if not cursor:
        raise CommandError(_INVALID_POSITION)
    if cursor == HEADER_CURSOR:
        if context.collection(key, CuckooFilter) is not None:
            raise CommandError(EXISTS)
        store(context, key, _described(data).create())
        return OK
    cuckoo = required(context, key, CuckooFilter, NOT_FOUND)
    rest = CuckooContent(cuckoo).maybe_rest_of_layer(cursor - len(data))
    if rest is None or not 0 < len(data) <= rest.size_bytes:
        raise CommandError("Couldn't load chunk!")
    context.db.begin_change(key, cuckoo)
    blocks.write(cuckoo.sequences[0], rest.address, data)
    return OK
