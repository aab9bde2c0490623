"""How the JSON commands are declared, and how they look up and change documents."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice

from redraft.commands import errors
from redraft.commands.context import Context
from redraft.commands.table import command
from redraft.datatypes.json.document import Document, Edit
from redraft.datatypes.json.path import Match, Path
from redraft.datatypes.json.path_syntax import absolute
from redraft.datatypes.json.text import TYPE_NAMES, Json
from redraft.errors import CommandError
from redraft.levels import JSON_AND_SEARCH

NO_KEY = "ERR could not perform this operation on a key that doesn't exist"
MAX_TARGETS = 100_000
"""The values that one path may change. Every replica holds all their edits at once, and cannot pause between them."""
_UNSUPPORTED = (b"format", b"fpha")

json_command = partial(
    command, group="json", since="8.0.0", acl="json", level=JSON_AND_SEARCH, keys=(1, 1, 1),
    complexity="O(N) where N is the size of the values that the path visits, or of a document of up to 8 KiB.",
)  # fmt: skip


def refuse_unsupported(word: bytes) -> None:
    """Raise CommandError if a word is one of Redis's options that redraft lacks."""
    if word.lower() in _UNSUPPORTED:
        raise CommandError(f"ERR the option {word.upper().decode()} is not supported")


def no_path(path: bytes, expected: str = "") -> CommandError:
    """The error for a legacy path without a match of the expected type."""
    shown = errors.printable(absolute(path), 128)
    return CommandError(f"ERR Path '{shown}' does not exist" + (f" or not {expected}" if expected else ""))


def wrong_value(expected: bytes, found: Json) -> CommandError:
    """The error for a legacy path with a match of another type."""
    types = f"expected {expected.decode()} but found {TYPE_NAMES[type(found)].decode()}"
    return CommandError(f"WRONGTYPE wrong type of path value - {types}")


def require_document(context: Context, key: bytes) -> Document:
    """The document at a key. Raises CommandError if there is none."""
    if (document := context.collection(key, Document)) is None:
        raise CommandError(NO_KEY)
    return document


def root_of(context: Context, key: bytes, document: Document) -> Json:
    """A key's value for use with paths. A large document becomes a tree."""
    if document.needs_tree:
        context.db.measure_again(key, document)
        document.build_tree()
    return document.root()


def find(context: Context, key: bytes, document: Document, path: Path) -> list[Match]:
    """The matches of a path in a key's document."""
    return path.find(root_of(context, key, document), document.text_bytes)


def limited[T](targets: Iterable[T], max_targets: int = MAX_TARGETS) -> list[T]:
    """The matches or edits of a write. Raises CommandError if there are too many."""
    if len(found := list(islice(targets, max_targets + 1))) > max_targets:
        raise CommandError(f"ERR this JSON write may match at most {max_targets} values: divide it with slices")
    return found


def distinct(edits: Iterable[Edit]) -> list[Edit]:
    """The last edit for each location, since a path can match a value twice."""
    return [*{each.location: each for each in edits}.values()]


def change(context: Context, key: bytes, document: Document, edits: Sequence[Edit]) -> None:
    """Apply edits to a key's document, or raise CommandError and change nothing."""
    if edits:
        document.admit(edits := distinct(edits))
        context.db.begin_change(key, document)
        document.apply(edits)
