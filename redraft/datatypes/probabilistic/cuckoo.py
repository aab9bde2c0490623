"""A cuckoo filter (Fan et al., 2014): a series of tables, its *layers*, whose buckets hold fingerprints of one byte.

An item has two buckets in each layer, and each of the two follows from the other and the fingerprint. If all are full,
fingerprints of the last layer move to their other buckets. If that makes no room, a layer is added. 0 is a free slot.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import ClassVar, NamedTuple

import msgspec

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.hashing import MULTIPLIER_32, hash_64, mixed_words
from redraft.values.composite import Composite

MAX_LAYERS = 1024
"""Each lookup visits all layers. Only one command with very many copies of an item gets near this."""
SMALL_LAYER_BYTES = 16 << 10
"""A filter whose next layer is at most this large, and no larger than its last, does not grow steeply."""
LAYER_BYTES = 128
"""The memory of a `Layer`."""


class Layer(msgspec.Struct, frozen=True, array_like=True):
    bucket_count: int
    """A power of 2."""
    address: int
    """Where its table is (`blocks`)."""


class Header(msgspec.Struct, array_like=True):
    bucket_size: int
    max_iterations: int
    """The number of fingerprints that one insertion may move."""
    expansion: int
    """The ratio of a layer's size to that of the one before; 0 if the filter does not grow."""
    count: int = 0
    deletions: int = 0
    """The number of items deleted since the last compaction."""
    layers: tuple[Layer, ...] = ()


class Probe(NamedTuple):
    """What is looked up for an item."""

    fingerprint: int
    hashes: tuple[int, int]
    """Modulo the number of a layer's buckets, these are the item's two buckets."""


def probe_of(item: bytes) -> Probe:
    """The fingerprint and the hashes of an item."""
    first = hash_64(mixed_words(item), len(item), 0)
    fingerprint = first % 255 + 1
    return Probe(fingerprint, (first, first ^ fingerprint * MULTIPLIER_32))


class Insertion(NamedTuple):
    """How to store a fingerprint."""

    slots: dict[int, int]
    """The new fingerprint at each address."""
    new_buckets: int = 0
    """The size of a layer that must be added first, if any."""


class CuckooFilter(Composite[Header]):
    """Its one sequence has the blocks of all layers."""

    __slots__ = ()

    type_name: ClassVar[bytes] = b"MBbloomCF"
    tag: ClassVar[int] = 12
    header_class = Header
    new_blocks_per_item = max_new_blocks_per_item = 1
    """Adding an item allocates at most this many blocks, since only full buckets have fingerprints to displace."""

    def header_bytes(self) -> int:
        return LAYER_BYTES * len(self.header.layers)

    def layer_bytes(self, layer: Layer) -> int:
        """The size of a layer's table."""
        return layer.bucket_count * self.header.bucket_size

    @property
    def size_bytes(self) -> int:
        """The size of all tables."""
        return sum(map(self.layer_bytes, self.header.layers))

    @property
    def blocks_per_item(self) -> int:
        """About the number of blocks that adding an item may change."""
        return 1 + self.header.max_iterations // 4

    def min_dump_bytes(self) -> int:
        return self.size_bytes

    @property
    def grows_steeply(self) -> bool:
        """Whether a few items may allocate much. Even a few copies of one item can need a layer, again and again."""
        header = self.header
        return header.expansion > 1 or header.expansion * self.layer_bytes(header.layers[-1]) > SMALL_LAYER_BYTES

    def growth_bytes(self, items: list[bytes], *, is_exact: bool) -> int:
        """About what some more items may allocate in new layers. Unless `is_exact`, other items may come first. While
        the filter is at most half full, only repeated items are likely to need a layer."""
        header = self.header
        layers = self._layers_for_copies(items, is_exact=is_exact) if len(items) > header.bucket_size else 0
        has_room = 2 * (header.count + len(items)) <= self.size_bytes
        if not layers and has_room and (is_exact or not self.grows_steeply):
            return 0
        # The other items go to the layers that the copies have added, and each can allocate a block there.
        return min(self._next_layers_bytes(max(1, layers)), len(items) * blocks.BLOCK_BYTES)

    def _layers_for_copies(self, items: list[bytes], *, is_exact: bool) -> int:
        """The most layers that the copies of one item can add. Each layer has at least one bucket for them."""
        bucket_size = self.header.bucket_size
        repeated = {item: copies for item, copies in Counter(items).items() if copies > bucket_size}
        excess = self._copies_without_slots(items, repeated) if is_exact and repeated else repeated.values()
        return -(-max([0, *excess]) // bucket_size)

    def _copies_without_slots(self, items: list[bytes], repeated: dict[bytes, int]) -> Iterator[int]:
        """For each repeated item, its copies less the free slots of its buckets that no earlier item may take."""
        arrivals = Counter(dict.fromkeys([bucket for item in repeated for bucket in self._buckets_of(item)], 0))
        last_places = {item: place for place, item in enumerate(items) if item in repeated}
        for place, item in enumerate(items[: max(last_places.values()) + 1]):
            buckets = self._buckets_of(item)
            arrivals.update([bucket for bucket in buckets if bucket in arrivals])
            if last_places.get(item) == place:
                copies = repeated[item]
                yield copies - sum([max(0, self._free_slots(*each) - (arrivals[each] - copies)) for each in buckets])

    def _buckets_of(self, item: bytes) -> set[tuple[Layer, int]]:
        """The layer and number of each of an item's buckets."""
        hashes = probe_of(item).hashes
        return {(layer, number % layer.bucket_count) for layer in self.header.layers for number in hashes}

    def _free_slots(self, layer: Layer, number: int) -> int:
        """The number of free slots in a bucket. A planned filter has no blocks to read."""
        return self._bucket(layer, number)[1].count(0) if self.header.count else self.header.bucket_size

    def _next_layers_bytes(self, count: int) -> int:
        """The size of the next `count` layers, as far as the filter can grow."""
        total_bytes = 0
        layer_bytes = self.layer_bytes(self.header.layers[-1])
        for _ in range(min(count, MAX_LAYERS)):
            layer_bytes *= self.header.expansion
            if total_bytes + layer_bytes > blocks.MAX_BYTES:
                break
            total_bytes += layer_bytes
        return total_bytes

    def append_layer(self, bucket_count: int, *, is_allocated: bool = True) -> None:
        """Add an empty layer."""
        size = bucket_count * self.header.bucket_size
        address = blocks.append_zeros(self.sequences[0], size, is_allocated=is_allocated)
        self.header.layers += (Layer(bucket_count, address),)

    def _bucket(self, layer: Layer, number: int) -> tuple[int, bytes]:
        """The address and the slots of the bucket for a hash."""
        size = self.header.bucket_size
        address = layer.address + number % layer.bucket_count * size
        return address, blocks.read(self.sequences[0], address, size)

    def maybe_address(self, probe: Probe, content: int) -> int | None:
        """The first slot of an item's buckets that has a certain content, beginning with the last layer."""
        for layer in self.header.layers[::-1]:
            for number in probe.hashes:
                address, slots = self._bucket(layer, number)
                if content in slots:
                    return address + slots.index(content)
        return None

    def contains(self, probe: Probe) -> bool:
        """Whether the filter may have an item."""
        return self.maybe_address(probe, probe.fingerprint) is not None

    def count(self, probe: Probe) -> int:
        """At least the number of an item's copies."""
        buckets = [self._bucket(layer, number)[1] for layer in self.header.layers for number in probe.hashes]
        return b"".join(buckets).count(probe.fingerprint)

    def maybe_insertion(self, probe: Probe) -> Insertion | None:
        """How to add an item, or None if the filter is full. This changes nothing."""
        if (address := self.maybe_address(probe, 0)) is not None:
            return Insertion({address: probe.fingerprint})
        if (slots := self._maybe_displacements(probe)) is not None:
            return Insertion(slots)
        header = self.header
        bucket_count = header.layers[-1].bucket_count * header.expansion
        is_too_large = self.size_bytes + bucket_count * header.bucket_size > blocks.MAX_BYTES
        if not bucket_count or is_too_large or len(header.layers) >= MAX_LAYERS:
            return None
        address = len(self.sequences[0]) * blocks.BLOCK_BYTES + probe.hashes[0] % bucket_count * header.bucket_size
        return Insertion({address: probe.fingerprint}, bucket_count)

    def _maybe_displacements(self, probe: Probe) -> dict[int, int] | None:
        """The slots of the last layer that change if an item displaces a fingerprint, that one the next, and so on."""
        layer, changed = self.header.layers[-1], dict[int, int]()
        homeless, number = probe.fingerprint, probe.hashes[0]
        address, slots = self._bucket(layer, number)
        for iteration in range(self.header.max_iterations):
            victim = iteration % len(slots)
            displaced = changed.get(address + victim, slots[victim])
            changed[address + victim] = homeless
            homeless = displaced
            number ^= homeless * MULTIPLIER_32
            address, slots = self._bucket(layer, number)
            if 0 in slots:
                return changed | {address + slots.index(0): homeless}
        return None

    def insert(self, insertion: Insertion) -> None:
        """Add an item, given the result of `maybe_insertion`."""
        if insertion.new_buckets:
            self.append_layer(insertion.new_buckets, is_allocated=False)
        for address, fingerprint in insertion.slots.items():
            blocks.write(self.sequences[0], address, bytes((fingerprint,)))
        self.header.count += 1

    def compacts_after_deletion(self) -> bool:
        """Whether the next deletion makes those since the last compaction more than a tenth of the items."""
        header = self.header
        return len(header.layers) > 1 and header.deletions + 1 > (header.count - 1) * 0.1

    def delete(self, address: int) -> None:
        """Free a slot. This may also compact the filter."""
        header, compacts = self.header, self.compacts_after_deletion()
        blocks.write(self.sequences[0], address, b"\0")
        header.count = max(0, header.count - 1)  # a loaded filter may have more fingerprints than its header says
        header.deletions += 1
        if compacts:
            self.compact(is_thorough=False)

    def compact(self, *, is_thorough: bool) -> None:
        """Move fingerprints to earlier layers, beginning with the last, and drop the last layers if they become empty.
        Unless it is thorough, this ends at the first layer that does not."""
        from redraft.datatypes.probabilistic.cuckoo_compaction import drain  # numpy is imported on first use

        header, items = self.header, self.sequences[0]
        for position in range(len(header.layers) - 1, 0, -1):
            layer = header.layers[position]
            is_empty = drain(items, layer, header.layers[:position], header.bucket_size)
            if is_empty and layer is header.layers[-1]:
                items.delete(layer.address // blocks.BLOCK_BYTES, len(items))
                header.layers = header.layers[:-1]
            if not (is_empty or is_thorough):
                break
        header.deletions = 0
