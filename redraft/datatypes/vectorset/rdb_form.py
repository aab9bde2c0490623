"""The module value `vectorset`, in Redis's encoding, which is only read, and in redraft's own.

Redis's encoding includes the graph, which Redis does not rebuild. A payload without one would load there, and searches
would miss most elements. So redraft writes a version that Redis refuses, and gives Redis commands instead
(`exporting`).

```
both           dimensions, elements, M << 8 | quantization, flags, [input dimensions, matrix]
Redis's        for each element: name, [attributes], components, a count of integers, the integers
redraft's      additions, then for each element: name, [a space and the attributes, or nothing], row
```

Of an element's integers, the first is its number and the last has the bits of its norm and range. The others are links.
In redraft's encoding, an empty string stands for the standard matrix.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import islice

from redraft.commands import errors
from redraft.commands.command import RefusedWriteError
from redraft.common.integers import INT64_MAX
from redraft.datatypes.vectorset.vector_set import (
    ROW_TAIL,
    Element,
    Quantization,
    Shape,
    VectorSet,
    VectorSetHeader,
    attributes_in,
    attributes_item,
    index_item,
)
from redraft.rdb import module_items, module_values, payload
from redraft.rdb.contents import ModuleContent
from redraft.rdb.errors import PayloadError
from redraft.rdb.module_items import ItemReader
from redraft.rdb.module_values import ModuleType
from redraft.rdb.part_size import batches
from redraft.rdb.reader import Reader
from redraft.values.composite import ItemList

TYPE_NAME = VectorSet.type_name.decode()
REDIS_VERSION = 0
OWN_VERSION = 1000
CHECKED_BYTES = 8 << 20
"""A RESTORE payload up to this size is decoded before it is logged. Of a larger one, only the beginning is."""

_HAS_PROJECTION, _HAS_ATTRIBUTES = 1, 2
ELEMENT_BYTES = 300
"""The memory of an element beyond its encoding, in the content and the value together."""
_MIN_ELEMENT_BYTES = 5
_ROWS_PER_CHECK = 256


@dataclass(frozen=True, slots=True)
class VectorSetContent(ModuleContent):
    """A valid set, or a part of one. It has at least one element, and their names are distinct."""

    shape: Shape
    elements: list[Element]
    additions: int = 0
    matrix: list[bytes] = field(default_factory=list)
    """The rows of a projection matrix that is not the standard one. Of several parts, only the first has them."""

    def split(self) -> Iterator[VectorSetContent]:
        for number, elements in enumerate(batches(iter(self.elements), _element_bytes)):
            yield replace(self, elements=elements, matrix=[] if number else self.matrix)

    def canonical(self) -> object:
        return self.shape, self.matrix, sorted(self.elements)

    def encode(self) -> bytes:
        shape, unsigned, string = self.shape, module_items.unsigned, module_items.string
        has_attributes = any(element.attributes is not None for element in self.elements)
        flags = _HAS_PROJECTION * bool(shape.input_dimensions) | _HAS_ATTRIBUTES * has_attributes
        numbers = shape.dimensions, len(self.elements), shape.links << 8 | shape.quantization, flags
        pieces = [module_values.prefix(TYPE_NAME, OWN_VERSION), *map(unsigned, numbers)]
        if shape.input_dimensions:
            pieces += unsigned(shape.input_dimensions), string(b"".join(self.matrix))
        pieces.append(unsigned(self.additions))
        for name, row, attributes in self.elements:
            pieces += string(name), string(attributes_item(attributes)) if has_attributes else b"", string(row)
        return b"".join([*pieces, module_items.END])

    def display(self) -> bytes:
        shape = self.shape
        title = f"{len(self.elements)} vectors of {shape.dimensions} dimensions, {shape.quantization.name}:".encode()
        return b" ".join([title, *sorted(element.name for element in self.elements)])

    def write_commands(self, key: bytes) -> Iterator[tuple[bytes, ...]]:
        yield b"VLOAD", key, payload.dump(self)


def _element_bytes(element: Element) -> int:
    return len(element.name) + len(element.row) + len(element.attributes or b"")


def content_of(value: VectorSet) -> VectorSetContent:
    """The content of a set."""
    return VectorSetContent(value.shape, list(value.elements()), value.header.additions, list(value.matrix))


def value_of(content: VectorSetContent) -> VectorSet:
    """Build a set. Its elements keep their order as slots."""
    names, rows, attributes = zip(*content.elements, strict=True)
    block_rows = content.shape.block_rows
    sequences = (
        sorted(map(index_item, names, range(len(names)))),
        names,
        map(attributes_item, attributes),
        [b"".join(rows[start : start + block_rows]) for start in range(0, len(rows), block_rows)],
        content.matrix,
    )
    header = VectorSetHeader(content.shape, content.additions, len(attributes) - attributes.count(None))
    return VectorSet(header, [ItemList(items) for items in sequences])


def redis_commands(content: VectorSetContent, key: bytes) -> Iterator[tuple[bytes, ...]]:
    """See `exporting.vadd_commands`."""
    from redraft.datatypes.vectorset.exporting import vadd_commands

    return vadd_commands(key, content.shape, content.elements, has_own_matrix=bool(content.matrix))


def element_count(body: bytes) -> int:
    """The number of elements that an encoded value announces. Raises RefusedWriteError if its beginning is invalid."""
    try:
        reader = Reader(body)
        reader.take(module_values.PREFIX_BYTES)
        return _read_start(ItemReader(reader))[1]
    except PayloadError:
        raise RefusedWriteError(errors.BAD_DATA) from None


def restored_bytes(body: bytes, size: int) -> int:
    """The memory that decoding a value takes, which has `size` bytes once it is decompressed. Raises RefusedWriteError
    if it is invalid."""
    count = element_count(body)
    try:
        if count * _MIN_ELEMENT_BYTES > size:
            raise PayloadError("truncated payload")
        if size <= CHECKED_BYTES:
            module_values.read(Reader(body[1:]))
    except PayloadError:
        raise RefusedWriteError(errors.BAD_DATA) from None
    return 2 * size + ELEMENT_BYTES * count


def _read_start(items: ItemReader) -> tuple[Shape, int, bool]:
    """The shape, the number of elements, and whether attributes follow their names."""
    dimensions, count, settings, flags = (items.unsigned() for _ in range(4))
    links, quantization = divmod(settings, 256)
    if quantization > max(Quantization) or flags > _HAS_PROJECTION | _HAS_ATTRIBUTES:
        raise PayloadError("a vector set has an unknown quantization or flag")
    shape = Shape(dimensions, Quantization(quantization), links, items.unsigned() if flags & _HAS_PROJECTION else 0)
    if not (count and shape.is_valid()) or (flags & _HAS_PROJECTION and not shape.input_dimensions):
        raise PayloadError("a vector set is empty, or its dimensions or M exceed the limits")
    return shape, count, bool(flags & _HAS_ATTRIBUTES)


def _read_matrix(items: ItemReader, shape: Shape, version: int) -> list[bytes]:
    from redraft.datatypes.vectorset.projection import is_standard

    data, width = items.string(), 4 * shape.input_dimensions
    if len(data) != width * shape.dimensions and (data or version == REDIS_VERSION):
        raise PayloadError("the projection matrix of a vector set has the wrong size")
    matrix = [data[start : start + width] for start in range(0, len(data), width)]
    return [] if is_standard(shape, matrix) else matrix


def _read_redis_element(items: ItemReader, has_attributes: bool) -> tuple[Element, int]:
    """An element and its number."""
    name = items.string()
    attributes = items.string() if has_attributes else b""
    components = items.string()
    links = items.unsigned() - 2
    if links < 0:
        raise PayloadError("an element of a vector set lacks its norm")
    number = items.unsigned()
    items.skip_unsigned(links)
    return Element(name, components + items.unsigned().to_bytes(ROW_TAIL.size, "little"), attributes or None), number


def _read_own_element(items: ItemReader, has_attributes: bool) -> Element:
    name = items.string()
    attributes = attributes_in(items.string()) if has_attributes else None
    return Element(name, items.string(), attributes)


def _normalized(shape: Shape, elements: list[Element]) -> Iterator[Element]:
    from redraft.datatypes.vectorset.rows import normalized

    width, remaining = shape.row_bytes, iter(elements)
    while some := list(islice(remaining, _ROWS_PER_CHECK)):
        if any(len(element.row) != width for element in some):
            raise PayloadError("a vector in a vector set has the wrong size")
        given = b"".join([element.row for element in some])
        rows = normalized(shape, given)
        if rows == given:
            yield from some
            continue
        for start, element in zip(range(0, len(rows), width), some, strict=True):
            yield Element(element.name, rows[start : start + width], element.attributes)


def _read(reader: Reader, version: int) -> VectorSetContent:
    """Decode a value after its type id. Raises PayloadError."""
    items = ItemReader(reader)
    shape, count, has_attributes = _read_start(items)
    matrix = _read_matrix(items, shape, version) if shape.input_dimensions else []
    if version == REDIS_VERSION:
        numbered = [_read_redis_element(items, has_attributes) for _ in range(count)]
        numbered.sort(key=lambda pair: pair[1])
        elements, additions = [element for element, _ in numbered], numbered[-1][1]
    else:
        additions = items.unsigned()
        elements = [_read_own_element(items, has_attributes) for _ in range(count)]
    items.end()
    if len({element.name for element in elements}) < count or additions > INT64_MAX // 2:
        raise PayloadError("a vector set repeats an element, or has an invalid counter")
    return VectorSetContent(shape, list(_normalized(shape, elements)), additions, matrix)


RDB_TYPE = ModuleType(TYPE_NAME, (REDIS_VERSION, OWN_VERSION), _read)
