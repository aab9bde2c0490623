"""A cuckoo filter (Fan et al., 2014): a series of tables, its *layers*, whose buckets hold fingerprints of one byte.

An item has two buckets in each layer, and each of the two follows from the other and the fingerprint. If all are full,
fingerprints of the last layer move to their other buckets. If that makes no room, a layer is added. 0 is a free slot.
"""

from __future__ import annotations

from collections import Counter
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
        """About what some more items may allocate in new layers. Unless `is_exact`, other items may come first."""
        header = self.header
        if self.grows_steeply:
            layers = -(-len(items) // header.bucket_size)  # each layer has at least one bucket for the next items
        else:
            layers = self._layers_for_copies(items) if len(items) > header.bucket_size else 0
            if not layers and 2 * (header.count + len(items)) <= self.size_bytes:
                return 0  # a layer is unlikely, and would be small
        layers_bytes = self._next_layers_bytes(max(1, layers))
        if is_exact and layers_bytes:
            return _Trial(self).new_bytes(items)
        # The items may all go to the new layers, and each can allocate a block there.
        return min(layers_bytes, len(items) * blocks.BLOCK_BYTES)

    def _layers_for_copies(self, items: list[bytes]) -> int:
        """The most layers that the copies of one item can add. Each layer has at least one bucket for them."""
        copies, bucket_size = max(Counter(items).values()), self.header.bucket_size
        return -(-copies // bucket_size) if copies > bucket_size else 0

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


class _Trial(CuckooFilter):
    """Tries insertions on a filter without changing it."""

    __slots__ = ("_changed", "_stored_end")

    def __init__(self, original: CuckooFilter) -> None:
        super().__init__(msgspec.structs.replace(original.header), original.sequences)
        self._changed: dict[int, bytearray] = {}
        """The slots of each bucket that the insertions have changed, by its address."""
        self._stored_end = self._end_address() if self.header.count else 0
        """The buckets from this address on are empty unless changed. A planned filter has no blocks to read."""

    def new_bytes(self, items: list[bytes]) -> int:
        """Add some items, and return what they allocate in new layers."""
        first_new, old_bytes = self._end_address(), self.size_bytes
        for item in items:
            if (insertion := self.maybe_insertion(probe := probe_of(item))) is None:
                continue
            slots = insertion.slots
            if insertion.new_buckets:
                self.header.layers += (layer := Layer(insertion.new_buckets, self._end_address()),)
                slots = {self._bucket(layer, probe.hashes[0])[0]: probe.fingerprint}
            for address, fingerprint in slots.items():
                self._write(address, fingerprint)
        new_blocks = {address // blocks.BLOCK_BYTES for address in self._changed if address >= first_new}
        return min(self.size_bytes - old_bytes, len(new_blocks) * blocks.BLOCK_BYTES)

    def _end_address(self) -> int:
        last = self.header.layers[-1]
        return last.address + self.layer_bytes(last)

    def _write(self, address: int, fingerprint: int) -> None:
        layer = next(each for each in reversed(self.header.layers) if each.address <= address)
        number, offset = divmod(address - layer.address, self.header.bucket_size)
        bucket_address, slots = self._bucket(layer, number)
        self._changed.setdefault(bucket_address, bytearray(slots))[offset] = fingerprint

    def _bucket(self, layer: Layer, number: int) -> tuple[int, bytes]:
        size = self.header.bucket_size
        address = layer.address + number % layer.bucket_count * size
        if address in self._changed:
            return address, bytes(self._changed[address])
        return super()._bucket(layer, number) if address < self._stored_end else (address, bytes(size))
