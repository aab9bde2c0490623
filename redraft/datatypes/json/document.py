"""The JSON type. Its record's payload is its canonical text.

A document is held as text, and a small one is parsed for each command. A large one becomes a tree when a path first
needs it. Copies share that tree, and a write copies the shared containers along its path, each only once per copy.

Invariant: `text_bytes` is the length of the canonical text, so that the size limit does not depend on the form.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby, islice, pairwise
from typing import Any, ClassVar, NamedTuple, Self

from redraft.datatypes.json import text
from redraft.datatypes.json.text import CONTAINERS, OBJECTS, Json, Parsed, decode, encode, tree_bytes
from redraft.errors import CommandError, CorruptDataError
from redraft.values import codec
from redraft.values.overlay import overlay
from redraft.values.sizes import allocated, string_bytes
from redraft.values.value import Payload, Undo

SMALL_BYTES = 8192
"""Up to this size, decoding costs about as much as a command's other work."""
OBJECT_BYTES = allocated(72)
SLICE_CHILDREN, SPLIT_LEVELS = 64, 4
"""A tree is encoded this many children at a time, or child by child in the small containers of its top levels."""

NO_ELEMENTS = Parsed(b"[]", 1)

type Location = tuple[str | int, ...]
"""The member names and non-negative indexes that lead from the root to a value."""


class Put(NamedTuple):
    """Replace a value, or add a member to an object."""

    location: Location
    value: Parsed


class Remove(NamedTuple):
    """Remove a value other than the root."""

    location: Location


class Splice(NamedTuple):
    """Replace a range of an array."""

    location: Location
    start: int
    stop: int
    elements: Parsed = NO_ELEMENTS
    """An array."""


class Keep(NamedTuple):
    """Remove all but a range of an array."""

    location: Location
    start: int
    stop: int


type Edit = Put | Remove | Splice | Keep


class Document:
    """A JSON value with at most `text.MAX_DOCUMENT_BYTES` and `text.MAX_DEPTH`."""

    __slots__ = ("_owned", "_text", "_tree", "_tree_bytes", "_undo_log", "counted_bytes", "text_bytes")
    type_name: ClassVar[bytes] = b"ReJSON-RL"
    tag: ClassVar[int] = 10
    tracks_itself: ClassVar[bool] = True

    def __init__(self, canonical: bytes) -> None:
        self._text, self.text_bytes = canonical, len(canonical)
        """The text is empty while the document is a tree."""
        self._tree: Json = None
        self._tree_bytes = 0
        self._owned: set[int] | None = None
        """The ids of the containers that no copy shares; None if there was no copy."""
        self._undo_log: list[Undo] | None = None
        self.counted_bytes = 0

    def __len__(self) -> int:
        return 1

    def text(self) -> bytes:
        """The canonical text."""
        return self._text or encode(self._tree)

    def root(self) -> Json:
        """The value, which must not be changed or kept."""
        return decode(self._text) if self._text else self._tree

    @property
    def is_empty(self) -> bool:
        """Whether the root is an object or array without children."""
        return self.text_bytes == 2 and self.text() in (b"{}", b"[]")

    @property
    def needs_tree(self) -> bool:
        """Whether `build_tree` should precede the use of a path."""
        return len(self._text) > SMALL_BYTES

    def build_tree(self) -> None:
        """Change the form, and so `memory_bytes`."""
        if self._text:
            self._tree_bytes = tree_bytes(self._text)
            self._tree, self._text, self._owned = decode(self._text), b"", None

    # Changes.

    def admit(self, edits: Sequence[Edit]) -> None:
        """Raise CommandError unless the edits certainly stay within the limits."""
        size, depths = self.text_bytes, dict[bytes, int]()
        for edit in edits:
            if isinstance(edit, (Put, Splice)):
                value, level = edit.value if isinstance(edit, Put) else edit.elements, len(edit.location)
                if level + value.max_depth > text.MAX_DEPTH:
                    depths[value.text] = depths.get(value.text) or text.depth_of(value.text)
                    if level + depths[value.text] > text.MAX_DEPTH:
                        raise CommandError(text.TOO_DEEP)
                size += _added_bytes(edit)
        if size > text.MAX_DOCUMENT_BYTES and size - self._replaced_bytes(edits) > text.MAX_DOCUMENT_BYTES:
            raise CommandError(text.TOO_LARGE)

    def _replaced_bytes(self, edits: Sequence[Edit]) -> int:
        """The size of what a single edit overwrites."""
        if len(edits) > 1 or type(edits[0]) is not Put:
            return 0
        old = self.root()
        try:
            for key in edits[0].location:
                old = old[key]
        except KeyError:
            return 0
        return len(encode(old))

    def apply(self, edits: Sequence[Edit]) -> None:
        """Make admitted edits. Their locations are distinct, and refer to the document before the first."""
        self.build_tree()
        for _, level in groupby(sorted(edits, key=_depth, reverse=True), _depth):
            self._apply_level(level)
        if self.text_bytes <= SMALL_BYTES:
            self._text, self._tree = encode(self._tree), None

    def _apply_level(self, edits: Iterable[Edit]) -> None:
        """Deeper edits come before these and removals last, so that no edit moves the target of a later one."""
        removed: dict[Location, list[str | int]] = {}
        for edit in edits:
            match edit:
                case Put(location, value):
                    self._put(location, value.text)
                case Remove(location):
                    removed.setdefault(location[:-1], []).append(location[-1])
                case Splice(location, start, stop, elements):
                    self._splice(self._own(location), start, stop, elements.text)
                case Keep(location, start, stop):
                    array = self._own(location)
                    self._splice(array, stop, len(array))
                    self._splice(array, 0, start)
        for location, keys in removed.items():
            self._remove(self._own_for_removal(location), keys)

    def _own_for_removal(self, location: Location) -> Json:
        """Like `_own`, but during speculation an overlay takes the place of an object."""
        container = self._own(location)
        if self._undo_log is None or type(container) is not dict:
            return container
        view = overlay(container)
        if location:
            parent = self._own(location[:-1])
            self._undo_log.append(partial(parent.__setitem__, location[-1], container))
            parent[location[-1]] = view
        else:
            self._tree = view
        if self._owned is not None:
            self._owned.add(id(view))
        return view

    def _remove(self, parent: Json, keys: list[Any]) -> None:
        entries = b",".join([_entry(parent, key, encode(parent[key])) for key in keys])
        self._account(b"", entries + b"," * (len(parent) > len(keys)))
        if type(parent) in OBJECTS:
            for key in keys:
                del parent[key]
        else:  # each `del` would move the rest of the array
            keys.sort()
            kept = chain.from_iterable(parent[before + 1 : after] for before, after in pairwise(keys))
            self._replace(parent, keys[0], keys[-1] + 1, list(kept))

    def _replace(self, array: list[Json], start: int, stop: int, elements: list[Json]) -> None:
        if self._undo_log is not None:
            first = min(start, len(array))
            undo = partial(array.__setitem__, slice(first, first + len(elements)), array[start:stop])
            self._undo_log.append(undo)
        array[start:stop] = elements

    def _account(self, added: bytes, removed: bytes) -> None:
        self.text_bytes += len(added) - len(removed)
        self._tree_bytes += tree_bytes(added) - tree_bytes(removed)

    def _splice(self, array: list[Json], start: int, stop: int, new: bytes = b"[]") -> None:
        was_empty, old = not array, encode(array[start:stop])
        self._replace(array, start, stop, decode(new))
        added, removed = (b"" if each == b"[]" else each[1:-1] + b"," for each in (new, old))
        self._account(added + b"," * (not array), removed + b"," * was_empty)  # the last element has no comma

    def _put(self, location: Location, new: bytes) -> None:
        if not location:
            self._tree, self.text_bytes, self._tree_bytes, self._owned = decode(new), len(new), tree_bytes(new), None
            return
        parent, key = self._own(location[:-1]), location[-1]
        is_new = type(parent) in OBJECTS and key not in parent
        if self._undo_log is not None:
            undo = partial(parent.pop, key, None) if is_new else partial(parent.__setitem__, key, parent[key])
            self._undo_log.append(undo)
        if is_new:
            self._account(_entry(parent, key, new) + b"," * bool(parent), b"")
        else:
            self._account(new, encode(parent[key]))
        parent[key] = decode(new)

    def _own(self, location: Location) -> Json:
        """The container at a location, ready to be changed in place."""
        node = self._tree = self._unshared(self._tree)
        for key in location:
            child = node[key] = self._unshared(node[key])
            node = child
        return node

    def _unshared(self, container: Json) -> Json:
        if self._owned is not None and id(container) not in self._owned:
            self._owned.add(id(container := container.copy()))
        return container

    # `Value`.

    def copy(self) -> Self:
        clone = type(self)(self._text)
        if not self._text:
            clone._tree, clone.text_bytes, clone._tree_bytes = self._tree, self.text_bytes, self._tree_bytes
            clone._owned, self._owned = set(), set()
        return clone

    freeze = copy

    def begin_tracking(self) -> Undo:
        """Record how to undo each change to a container, and return a function that undoes them all."""
        saved = self._text, self._tree, self._tree_bytes, self.text_bytes, self._owned
        undo_log = self._undo_log = list[Undo]()

        def restore() -> None:
            for each in reversed(undo_log):
                each()
            self._text, self._tree, self._tree_bytes, self.text_bytes, self._owned = saved
            self._undo_log = None

        return restore

    def pieces(self) -> Iterator[bytes]:
        """See `Frozen`."""
        return codec.record_pieces(self._text) if self._text else _pieces(self._tree, SPLIT_LEVELS)

    @classmethod
    def decode(cls, payload: Payload) -> Self:
        if not text.is_well_formed(payload):
            raise CorruptDataError("the record of a JSON document is not JSON")
        return cls(bytes(payload))

    @classmethod
    def decoded_bytes(cls, payload: Payload) -> int:
        """About the `memory_bytes` of the decoded document, which is held as text."""
        return len(payload)

    def encoding(self) -> bytes:
        return b"raw"

    def memory_bytes(self) -> int:
        return OBJECT_BYTES + (string_bytes(self._text) if self._text else self._tree_bytes)

    def allocations(self) -> int:
        return 1

    def release(self, count: int) -> int:
        return 1

    def check(self) -> None:
        assert self.text_bytes == len(self.text())
        assert self._text or self._tree_bytes == tree_bytes(self.text())


def _added_bytes(edit: Put | Splice) -> int:
    if isinstance(edit, Splice):
        return 0 if edit.elements == NO_ELEMENTS else len(edit.elements.text) - 1
    return len(edit.value.text) + sum([len(encode(name)) + 2 for name in edit.location[-1:]])


def _depth(edit: Edit) -> int:
    return len(edit.location)


def _entry(parent: Json, key: str | int, value: bytes) -> bytes:
    """The text of a member or an element."""
    return encode(key) + b":" + value if type(parent) in OBJECTS else value


def _pieces(tree: Json, levels: int) -> Iterator[bytes]:
    if type(tree) not in CONTAINERS or not tree or not (levels or len(tree) > SLICE_CHILDREN):
        yield encode(tree)
        return
    is_object = type(tree) in OBJECTS
    entries, separator = iter(tree.items() if is_object else tree), b"{" if is_object else b"["
    if len(tree) > SLICE_CHILDREN:
        while some := (dict if is_object else list)(islice(entries, SLICE_CHILDREN)):
            yield separator + encode(some)[1:-1]
            separator = b","
    for entry in entries:
        yield separator + encode(entry[0]) + b":" if is_object else separator
        yield from _pieces(entry[1] if is_object else entry, levels - 1)
        separator = b","
    yield b"}" if is_object else b"]"
