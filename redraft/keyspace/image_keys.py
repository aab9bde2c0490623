"""The key format of the image. Keys sort by database, slot and name, so a slot range is contiguous.

```
generation, key                          until the cluster is at the feature level `SLOTS_IN_IMAGES`
generation ^ 0x40000000, slot, key       from the first flush after that (4 bytes and 2 bytes, big endian)
```

Older versions cannot read the second format, so a node switches only when all nodes support it. Until then its
snapshots are readable by every peer and it can be downgraded. Afterwards the cluster rejects older versions (`levels`),
and they refuse to open the image.

The first flush in the new format rewrites all keys. Generation numbers differ between the formats, so the old records
are then dropped like those of an emptied database, which is crash-safe at every point.

Each replica switches on its own schedule. No replicated state depends on the format.
"""

from __future__ import annotations

from redraft.slots import key_slot, slots_of

SLOTS_BIT = 1 << 30
"""This generation bit is flipped if a slot follows. Before that it is set only for the idempotency database."""


def in_image(generation: int, *, has_slots: bool) -> int:
    """A generation's number as stored in the image."""
    return generation ^ SLOTS_BIT if has_slots else generation


def prefix_of(generation: int, *, has_slots: bool) -> bytes:
    """The image key prefix of a generation."""
    return in_image(generation, has_slots=has_slots).to_bytes(4, "big")


def image_key(generation: int, key: bytes, *, has_slots: bool) -> bytes:
    """The image key of a user key."""
    if has_slots:
        return ((generation ^ SLOTS_BIT) << 16 | key_slot(key)).to_bytes(6, "big") + key
    return generation.to_bytes(4, "big") + key


def image_keys(generation: int, keys: list[bytes], *, has_slots: bool) -> list[bytes]:
    """Batch version of `image_key`."""
    prefix = prefix_of(generation, has_slots=has_slots)
    if not (has_slots and keys):
        return [prefix + key for key in keys]
    return [prefix + slot.to_bytes(2) + key for slot, key in zip(slots_of(keys), keys, strict=True)]


def key_of(image_key: bytes, *, has_slots: bool) -> bytes:
    r"""Extract the user key from an image key.

    >>> key_of(b"\0\0\0\0name", has_slots=False), key_of(b"\x40\0\0\0\x16\xa6name", has_slots=True)
    (b'name', b'name')
    """
    return image_key[6 if has_slots else 4 :]


def slot_of(image_key: bytes) -> int:
    """Extract the slot from an image key that includes one."""
    return int.from_bytes(image_key[4:6], "big")
