"""How the image names a key: by its database, its slot and its own name, so that slots in a range lie together.

```
generation, key                          until the cluster is at the feature level `SLOTS_IN_IMAGES`
generation ^ 0x40000000, slot, key       from the first flush after that (4 bytes and 2 bytes, big endian)
```

An older version cannot read the second form. So a node takes it up when every node of the cluster knows it: until then
it sends nobody an image that they could not read, and an older version still starts on its directory. From then on the
cluster does not admit older versions (`levels`), and they refuse the image because of its format.

The first flush in the second form writes all keys. Since each generation has another number there, the records of the
first form are dropped after it like those of a database that was emptied, and the power may fail at any instant.

The form is each replica's own business: others may flush later, and nothing that is replicated depends on it.
"""

from __future__ import annotations

SLOTS_BIT = 1 << 30
"""This bit of a generation is inverted where a slot follows. It is 0 for every database, and 1 for the receipts."""


def in_image(generation: int, *, has_slots: bool) -> int:
    """The number that a generation has in the image."""
    return generation ^ SLOTS_BIT if has_slots else generation


def prefix_of(generation: int, *, has_slots: bool) -> bytes:
    """What the image's keys of a generation begin with."""
    return in_image(generation, has_slots=has_slots).to_bytes(4, "big")


def key_of(image_key: bytes, *, has_slots: bool) -> bytes:
    """A key's own name.

    >>> key_of(b"\\0\\0\\0\\0name", has_slots=False), key_of(b"\\x40\\0\\0\\0\\x16\\xa6name", has_slots=True)
    (b'name', b'name')
    """
    return image_key[6 if has_slots else 4 :]


def slot_of(image_key: bytes) -> int:
    """The slot in an image key of the form that has one."""
    return int.from_bytes(image_key[4:6], "big")
