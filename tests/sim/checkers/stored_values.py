"""Reads values for the simulator's checks, without touching the value cache or meeting injected corruption."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.stored_pages import StoredPages
from redraft.keyspace.database import Database
from redraft.keyspace.image_keys import image_key
from redraft.keyspace.keyspace import Keyspace
from redraft.sharding.migration.paged_copies import PagedCopies
from redraft.values import codec
from redraft.values.btree.page import Branch, Page
from redraft.values.btree.paged import Paged
from redraft.values.btree.rows import Row, places_below, tops_of
from redraft.values.btree.store import PageStore, page_key
from redraft.values.btree.tree import Tree
from redraft.values.packed import Packed, unpack
from redraft.values.paged import header
from redraft.values.value import AnyValue
from support.key_index import spilled_records

if TYPE_CHECKING:
    from sim.machines.disk import Image


def image_record(image: Image, database: Database, key: bytes) -> bytes:
    """The record of a key that must be in the image."""
    has_slots = image.point is not None and image.point.keyspace.has_slots
    record = image.records.get(image_key(database.generation, key, has_slots=has_slots))
    assert record is not None, f"the image lacks the cold or flushed key {key!r}"
    return record


def has_key(image: Image, database: Database, key: bytes) -> bool:
    """Whether a key is in memory or spilled."""
    return database.resident(key) is not None or _maybe_spilled(image, database, key) is not None


def _maybe_spilled(image: Image, database: Database, key: bytes) -> bytes | None:
    index = database.stored_index
    if not database.spilled or index is None or database.resident(key) is not None or index.is_toggled(key):
        return None
    return image.records.get(image_key(database.generation, key, has_slots=True))


def keys_of(image: Image, database: Database) -> list[bytes]:
    """All keys of a database, in order."""
    return sorted([*database.order.keys_from(b""), *spilled_records(image.records, database)])


def deadline_of(image: Image, database: Database, key: bytes) -> int | None:
    """A key's deadline, or None."""
    record = _maybe_spilled(image, database, key)
    return database.deadlines.get(key) if record is None else codec.deadline_of(record)


def value_of(image: Image, database: Database, key: bytes) -> AnyValue:
    """The value of an existing key. A packed, paged or cold value is decoded into a copy."""
    stored = database.resident(key)
    if stored is None or isinstance(stored, Cold):
        record = image_record(image, database, key)
        if (database.generation, key) in database.cold_store.withdrawn:
            record = flushed_record(image, database, key)
        return codec.decode(record)[0]
    if isinstance(stored, Paged):
        return _mirror(stored, PageStore(image.records.get)).to_plain()
    return unpack(stored) if type(stored) is Packed else stored


def _mirror(value: Paged, store: PageStore) -> Paged:
    """The same value in other page objects, so that reading it changes no state of the node's."""
    trees = iter(value.trees())

    def mirror_page(page: Page, height: int) -> Page:
        clone = Page(store, *page.reference())
        clone.content = page.content
        if height and page.content is not None:
            clone.content = Branch(
                [mirror_page(each, height - 1) for each in page.content.children], page.content.bounds
            )
        elif type(page.content) is list and page.content and type(page.content[0]) is Row:
            clone.content = [
                row._replace(trees=[mirror_tree(each) if isinstance(each, Tree) else each for each in row.trees])
                for row in page.content
            ]
        return clone

    def mirror_tree(original: Tree[Any]) -> Any:
        tree = type(original)(store, original.kind)
        tree.root, tree.height = mirror_page(original.root, original.height), original.height
        return tree

    return type(value).restore(value.state(), lambda cls, kind: mirror_tree(next(trees)))


def check_pins(image: Image, pages: StoredPages) -> None:
    """Assert that an image has the stored pages of the migrations' snapshots."""
    for (owner, key), snapshots in pages.pins.items():
        is_abandoned = isinstance(owner, PagedCopies) and owner._rewrites != pages.rewrites
        for tree in [] if is_abandoned else [tree for each in snapshots for tree in each.trees()]:
            unvisited = tops_of([tree])
            for page, height, kind in unvisited:
                if page.number > 0 and page.content is None:
                    assert page_key(page.number) in image.records, f"the image lacks a page of the pinned {key}"
                elif height:
                    unvisited += places_below(page, height, kind)


def flushed_record(image: Image, database: Database, key: bytes) -> bytes:
    """The plain record of a key that must be in the image."""
    return codec.encode(*header.decode(image_record(image, database, key), PageStore(image.records.get)))


def record_of(image: Image, database: Database, key: bytes) -> bytes:
    """Encode the value and deadline of an existing key."""
    return codec.encode(value_of(image, database, key), deadline_of(image, database, key))


def records_of(image: Image, keyspace: Keyspace) -> dict[tuple[int, bytes], bytes]:
    """Return the encoded record of each key, by database and key."""
    return {
        (number, key): record_of(image, database, key)
        for number, database in keyspace.databases.items()
        for key in keys_of(image, database)
    }
