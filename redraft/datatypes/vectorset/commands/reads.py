"""The commands that read a vector set without searching it."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import chain

from redraft.commands import errors, parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.grammar import Grammar, Option
from redraft.commands.members import draw
from redraft.datatypes.vectorset.commands.arguments import vector_command
from redraft.datatypes.vectorset.vector_set import ROW_TAIL, Quantization, VectorSet, attributes_in, name_in
from redraft.errors import CommandError
from redraft.resp.budget import ELEMENT_BYTES
from redraft.resp.reply import NIL_ARRAY, Map, Status

_QUANTIZATION_NAMES = {
    Quantization.NOQUANT: Status(b"f32"),
    Quantization.Q8: Status(b"int8"),
    Quantization.BIN: Status(b"bin"),
}
_VEMB_OPTIONS = Grammar(Option(b"raw"), unknown="ERR invalid option")

_reads = partial(vector_command, access="RO access")


def _find(context: Context, key: bytes, name: bytes) -> tuple[VectorSet, int] | None:
    """The set and the slot of an element, or None if either is missing."""
    value = context.collection(key, VectorSet)
    return None if value is None or (slot := value.maybe_slot(name)) is None else (value, slot)


def _collect(context: Context, names: Iterable[bytes]) -> list[bytes]:
    """Raises CommandError as soon as the reply is too large."""
    found, size = [], 0
    for name in names:
        found.append(name)
        size += ELEMENT_BYTES + len(name)
        context.require_bytes(size)
    return found


@_reads("VCARD", 2, "readonly fast", summary="Count the elements of a vector set", syntax="key", access="RO")
def vcard(context: Context, argv: list[bytes]) -> Reply:
    value = context.collection(argv[1], VectorSet)
    return 0 if value is None else value.size


@_reads(
    "VDIM", 2, "readonly fast", summary="Get the number of dimensions of a vector set", syntax="key", access="RO",
    traits="opaque_reply",
)  # fmt: skip
def vdim(context: Context, argv: list[bytes]) -> Reply:
    if (value := context.collection(argv[1], VectorSet)) is None:
        raise CommandError("ERR key does not exist")
    return value.shape.dimensions


@_reads("VINFO", 2, "readonly fast", summary="Describe a vector set", syntax="key", access="RO", traits="opaque_reply")
def vinfo(context: Context, argv: list[bytes]) -> Reply:
    if (value := context.collection(argv[1], VectorSet)) is None:
        return NIL_ARRAY
    shape = value.shape
    fields = {
        b"quant-type": _QUANTIZATION_NAMES[shape.quantization],
        b"hnsw-m": shape.links,
        b"vector-dim": shape.dimensions,
        b"projection-input-dim": shape.input_dimensions,
        b"size": value.size,
        b"max-level": 0,
        b"attributes-count": value.header.attribute_count,
        b"vset-uid": 0,
        b"hnsw-max-node-uid": value.header.additions,
    }
    return Map([(Status(name), field) for name, field in fields.items()])


@_reads(
    "VISMEMBER", 3, "readonly", since="8.2.0", summary="Test whether a vector set has an element",
    complexity="O(log(N))", syntax="key element", access="RO",
)  # fmt: skip
def vismember(context: Context, argv: list[bytes]) -> Reply:
    return _find(context, argv[1], argv[2]) is not None


@_reads(
    "VGETATTR", 3, "readonly fast", summary="Get the attributes of an element of a vector set",
    complexity="O(log(N))", syntax="key element",
)  # fmt: skip
def vgetattr(context: Context, argv: list[bytes]) -> Reply:
    if (found := _find(context, argv[1], argv[2])) is None:
        return None
    value, slot = found
    return attributes_in(value.attributes[slot])


@_reads(
    "VEMB", -3, "readonly fast", summary="Get the vector of an element of a vector set",
    complexity="O(D+log(N)) where D is the number of dimensions and N the number of elements.",
    syntax="key element [RAW]",
)  # fmt: skip
def vemb(context: Context, argv: list[bytes]) -> Reply:
    from redraft.datatypes.vectorset import rows

    is_raw = b"raw" in _VEMB_OPTIONS.parse(argv, 3)
    if (found := _find(context, argv[1], argv[2])) is None:
        return None
    value, slot = found
    shape, row = value.shape, value.row(slot)
    if not is_raw:
        return rows.decode(shape, row).tolist()
    norm, largest = ROW_TAIL.unpack_from(row, shape.components_bytes)
    reply = [_QUANTIZATION_NAMES[shape.quantization], row[: shape.components_bytes], norm]
    return [*reply, largest] if shape.quantization is Quantization.Q8 else reply


@_reads(
    "VRANDMEMBER", -2, "readonly", summary="Get random elements of a vector set",
    complexity="O(M*log(N)) where M is the absolute value of the count.", syntax="key [count]",
    tips=("nondeterministic_output",),
)  # fmt: skip
def vrandmember(context: Context, argv: list[bytes]) -> Reply:
    if len(argv) > 3:
        raise errors.wrong_arity("vrandmember")
    count = parse.integer(argv[2], "ERR COUNT value is not an integer") if len(argv) == 3 else None
    if count == 0 or (value := context.collection(argv[1], VectorSet)) is None:
        return None if count is None else []
    names = value.names
    if count is None:
        return names[draw(context.random, value.size, 1)[0]]
    if count >= value.size:
        return _collect(context, names)
    return _collect(context, map(names.__getitem__, draw(context.random, value.size, count)))


def _require_bound(word: bytes, which: str) -> None:
    if word not in (b"-", b"+") and not (len(word) > 1 and word.startswith((b"[", b"("))):
        raise CommandError(f"ERR invalid {which} range format")


@_reads(
    "VRANGE", -4, "readonly", since="8.4.0", summary="Get the elements of a vector set in a lexicographic range",
    complexity="O(log(N)+M) where M is the number of elements returned.", syntax="key start:string end:string [count]",
)  # fmt: skip
def vrange(context: Context, argv: list[bytes]) -> Reply:
    if len(argv) > 5:
        raise errors.wrong_arity("vrange")
    count = parse.integer(argv[4], "ERR invalid COUNT value") if len(argv) == 5 else -1
    low, high = argv[2:4]
    _require_bound(low, "start")
    _require_bound(high, "end")
    if low == b"+" or high == b"-":
        raise CommandError("ERR '-' can only be used as first argument, '+' only as second")
    if (value := context.collection(argv[1], VectorSet)) is None:
        return []
    start = 0 if low == b"-" else value.rank(low[1:], is_inclusive=low.startswith(b"("))
    stop = value.size if high == b"+" else value.rank(high[1:], is_inclusive=high.startswith(b"["))
    runs = value.index.runs(start, stop if count < 0 else min(stop, start + count))
    return _collect(context, map(name_in, chain.from_iterable(runs)))
