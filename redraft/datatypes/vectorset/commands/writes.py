"""The commands that change a vector set."""

from __future__ import annotations

from functools import partial

from redraft.commands import errors
from redraft.commands.command import Basis, Growth, PageGrowth, RefusedWriteError, Reply
from redraft.commands.context import Context
from redraft.commands.dump import require_seal
from redraft.commands.effect_buffer import MODULES
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.page_growth import changed_bytes
from redraft.commands.shared_effects import record_module_call
from redraft.common.integers import parse_int64
from redraft.datatypes.vectorset import rdb_form
from redraft.datatypes.vectorset.commands.arguments import (
    EF,
    INVALID_VECTOR,
    measure_vector,
    parse_vector,
    vector_command,
    wrong_dimensions,
    wrong_input_dimensions,
)
from redraft.datatypes.vectorset.vector_set import (
    BLOCK_BYTES,
    DEFAULT_LINKS,
    MAX_LINKS,
    MAX_MATRIX_ENTRIES,
    MIN_LINKS,
    Quantization,
    Shape,
    VectorSet,
    VectorSetHeader,
)
from redraft.errors import CommandError
from redraft.keyspace.replication import Needs
from redraft.rdb import module_values, payload
from redraft.rdb.errors import FooterError, PayloadError
from redraft.rdb.expansion import expanded_bytes
from redraft.values.btree.paged import Paged

MAX_LOADED_ELEMENTS = 10_000
_MATRIX_TOO_LARGE = f"ERR REDUCE: the input dimensions times the reduced ones may be at most {MAX_MATRIX_ENTRIES}"
_PAGES_PER_ELEMENT = 6
"""A removal changes two pages each of the index, the names and the attributes."""

_OPTIONS = Grammar(
    Option(b"cas"),
    Option(b"noquant q8 bin", into=b"quantization"),
    Option(b"setattr", bytes),
    Option(b"m", bounded(MIN_LINKS, "ERR invalid M", high=MAX_LINKS)),
    EF,
    unknown="ERR invalid option after element",
)


def _held_bytes(context: Context, argv: list[bytes]) -> int:
    value: object = context.get(argv[1])
    return changed_bytes(context, value, _PAGES_PER_ELEMENT) + 2 * BLOCK_BYTES if isinstance(value, Paged) else 0


_writes = partial(
    vector_command, access="RW access update", effect=record_module_call,
    page_growth=PageGrowth(_held_bytes, is_bounded=lambda _: True),
)  # fmt: skip


def _measure_vadd(argv: list[bytes]) -> tuple[int, int, int, int]:
    """The dimensions after REDUCE or 0, the given dimensions, and the positions at which the vector starts and ends.
    Raises RefusedWriteError."""
    is_reduced = argv[2].lower() == b"reduce"
    reduced = parse_int64(argv[3]) or 0 if is_reduced else 0
    start = 4 if is_reduced else 2
    given, end = measure_vector(argv, start)
    if is_reduced and not 0 < reduced <= given:
        raise RefusedWriteError(INVALID_VECTOR)
    if reduced * given > MAX_MATRIX_ENTRIES:
        raise RefusedWriteError(_MATRIX_TOO_LARGE)
    return reduced, given, start, end


def _estimate_vadd(context: Context, argv: list[bytes]) -> int:
    """At most a row of floats, the name twice, and the attributes. It also keeps invalid dimensions out of the log."""
    reduced, given, _, end = _measure_vadd(argv)
    return rdb_form.ELEMENT_BYTES + 4 * (reduced or given) + 2 * sum(map(len, argv[end:]))


def _require_shape(shape: Shape, asked: Shape, given: int) -> None:
    """Raise Redis's error unless a VADD with `given` components asks for the shape of its set."""
    if asked.quantization is not shape.quantization:
        raise CommandError("ERR asked quantization mismatch with existing vector set")
    if asked.links != shape.links:
        raise CommandError("ERR asked M value mismatch with existing vector set")
    if shape.input_dimensions and asked.input_dimensions and asked.dimensions == shape.dimensions:
        if given != shape.input_dimensions:
            raise wrong_input_dimensions(shape, given)
    elif shape.input_dimensions or given != shape.dimensions:
        raise wrong_dimensions(shape, given)
    elif asked.input_dimensions:
        raise CommandError("ERR cannot add projection to existing set without projection")


def _store(context: Context, key: bytes, value: VectorSet) -> None:
    context.db.delete_if_expired(key, context.now_ms)
    context.db.put(key, value)


@_writes(
    "VADD", -5, "write denyoom", summary="Add an element to a vector set, or replace its vector",
    complexity="O(D+log(N)) where D is the number of dimensions and N the number of elements.",
    syntax="key [REDUCE dimensions:integer] vector=(FP32 blob|VALUES {count value:double...}) element [CAS] "
    "quantization=[NOQUANT|Q8|BIN] [EF effort:integer] [SETATTR attributes] [M links:integer]",
    events="d vadd", growth=Growth(Basis.TARGET, _estimate_vadd),
)  # fmt: skip
def vadd(context: Context, argv: list[bytes]) -> Reply:
    from redraft.datatypes.vectorset import projection, rows

    reduced, given, start, end = _measure_vadd(argv)
    vector = rows.vector_of(parse_vector(argv, start, end))
    if end == len(argv):
        raise errors.wrong_arity("vadd")
    options = _OPTIONS.parse(argv, end + 1)
    quantization = Quantization[options.get(b"quantization", b"q8").decode().upper()]
    shape = Shape(reduced or given, quantization, options.get(b"m", DEFAULT_LINKS), given if reduced else 0)
    value = context.collection(key := argv[1], VectorSet)
    if value is None:
        _store(context, key, value := VectorSet(VectorSetHeader(shape)))
    else:
        _require_shape(value.shape, shape, given)
        context.db.begin_change(key, value)
    slot, is_new = value.put(argv[end], rows.encode(shape, projection.project(value, vector) if reduced else vector))
    if (attributes := options.get(b"setattr")) is not None:
        value.set_attributes(slot, attributes if is_new else attributes or None)  # only a new one keeps an empty text
    return is_new


def _find_for_change(context: Context, key: bytes, name: bytes) -> tuple[VectorSet, int] | None:
    """The set and the slot of an element that is about to change, or None if either is missing."""
    value = context.collection(key, VectorSet)
    if value is None or (slot := value.maybe_slot(name)) is None:
        return None
    context.db.begin_change(key, value)
    return value, slot


@_writes(
    "VREM", 3, "write", summary="Remove an element from a vector set", complexity="O(D+log(N))",
    syntax="key element", events="d vrem", traits="needs_keys",
)  # fmt: skip
def vrem(context: Context, argv: list[bytes]) -> Reply:
    if (found := _find_for_change(context, argv[1], argv[2])) is None:
        return False
    value, slot = found
    value.remove(slot)
    if not value.size:
        context.db.delete(argv[1])
    return True


@_writes(
    "VSETATTR", 4, "write fast", summary="Set or remove the attributes of an element of a vector set",
    complexity="O(log(N))", syntax="key element attributes", events="d vsetattr", traits="needs_keys",
)  # fmt: skip
def vsetattr(context: Context, argv: list[bytes]) -> Reply:
    if (found := _find_for_change(context, argv[1], argv[2])) is None:
        return False
    value, slot = found
    value.set_attributes(slot, argv[3] or None)
    return True


def _check_start(data: bytes) -> None:
    """Raise RefusedWriteError unless a payload begins like one that VLOAD takes."""
    if module_values.maybe_type_of(data) is not rdb_form.RDB_TYPE:
        raise RefusedWriteError(errors.BAD_DATA)
    if rdb_form.element_count(data) > MAX_LOADED_ELEMENTS:
        raise RefusedWriteError(f"ERR VLOAD takes at most {MAX_LOADED_ELEMENTS} elements; use RESTORE")


def _estimate_vload(context: Context, argv: list[bytes]) -> int:
    _check_start(argv[2])
    require_seal(argv[2])
    return rdb_form.restored_bytes(argv[2], expanded_bytes(argv[2]) + len(argv[2]))


def _record_vload(context: Context, argv: list[bytes], reply: Reply) -> None:
    context.add_effect(*argv, needs=MODULES | Needs.OWN_FORMAT.value)


@_writes(
    "VLOAD", 3, "write denyoom", summary="Add the elements of a DUMP payload to a vector set, as an import does",
    complexity="O(M*(D+log(N))) where M is the number of elements in the payload.",
    syntax="key serialized-value", acl="dangerous", events="d vadd", traits="not_in_redis", effect=_record_vload,
    growth=Growth(Basis.TARGET, _estimate_vload),
)  # fmt: skip
def vload(context: Context, argv: list[bytes]) -> Reply:
    """The payload's matrix counts only if the key is new. The reply is the number of elements in the payload."""
    _check_start(argv[2])
    try:
        content = payload.load(argv[2])
    except FooterError, PayloadError:
        raise CommandError(errors.BAD_DATA) from None
    assert isinstance(content, rdb_form.VectorSetContent)
    value = context.collection(key := argv[1], VectorSet)
    if value is None:
        _store(context, key, rdb_form.value_of(content))
        return len(content.elements)
    if content.shape != value.shape:
        raise CommandError("ERR the payload has other dimensions, quantization or M than the vector set")
    context.db.begin_change(key, value)
    additions = max(value.header.additions, content.additions)
    for name, row, attributes in content.elements:
        value.set_attributes(value.put(name, row)[0], attributes)
    value.header.additions = additions
    return len(content.elements)
