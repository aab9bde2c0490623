"""Limits a node's open images, each of which uses memory and file descriptors.

Above the limit, unpinned images are closed in LRU order. Reopening one takes 30 ms or more. Below the limit, the image
of a quiesced shard is closed after a minute without use.

Pinned images may exceed the limit, and snapshot copies are not counted. Both are few: a node runs four flushes and
sends four snapshots at a time (`server.transfer.snapshot_queue`), and receives one per peer. Digests have no limit:
each client waiting for REDRAFT DIGEST pins one image.

Thread safety: hold `lock` to open, close, pin or unpin an image.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import islice, takewhile
from typing import Protocol

from rocksdict import Cache

from redraft.storage.rocks import MIN_OPEN_FILES

MAX_OPEN = 256
"""Maximum open images. With more busy shards, each flush reopens an image and stalls the node for 30 ms or more."""
FILES_PER_IMAGE = MIN_OPEN_FILES
"""The file descriptors that every open image may use."""
MAX_IDLE_SWEEPS = 60
"""Calls of `close_unused` (one per second) after which an unused image is closed."""
MAX_CLOSES_PER_SWEEP = 4
"""Maximum images closed per call, since closing stalls the node."""
CACHE_BYTES = 4 << 20
"""Size of the block cache shared by a node's images."""


class Openable(Protocol):
    """What `OpenImages` needs of an image."""

    def open_for_writing(self) -> None: ...

    def ensure_directory(self) -> None:
        """Create the image's directory if needed."""

    def close_if_unused(self) -> bool:
        """Close the image unless it is pinned. Return whether it is closed."""


class OpenImages:
    """The images of one node that are open."""

    def __init__(self, lock: AbstractContextManager[object] | None = None, max_open: int = MAX_OPEN) -> None:
        """`lock` must be reentrant (`threading.RLock`); none is needed where there is one thread."""
        self.max_open = max_open
        self._images = 1
        """The number of images at startup."""
        self.cache = Cache(CACHE_BYTES)
        self.lock = nullcontext() if lock is None else lock
        self._open: dict[Openable, int] = {}
        """The open images in LRU order, each with the sweep count at its last use."""
        self._sweeps = 0

    def __len__(self) -> int:
        return len(self._open)

    def open_first(self, images: Sequence[Openable]) -> None:
        """Open the first `max_open` images for writing, and close the others. Each gets its directory, since snapshots
        are received beside it. Raises StorageError, CorruptDataError."""
        self._images = len(images)
        for image in images[: self.max_open]:
            image.open_for_writing()
        for image in images[self.max_open :]:
            image.ensure_directory()
            image.close_if_unused()

    def limit_files(self, files: int) -> None:
        """Limit the open images to what fits in `files` descriptors, but at least one."""
        with self.lock:
            self.max_open = max(1, min(MAX_OPEN, files // FILES_PER_IMAGE))
            self.close_surplus()

    def files_per_image(self) -> int:
        """The descriptor limit for an image that is being opened. Cold reads are fast only if its files stay open, so
        the images divide half of all descriptors. The other half is for shards that are added later."""
        return max(FILES_PER_IMAGE, self.max_open * FILES_PER_IMAGE // (2 * max(self._images, len(self._open) + 1)))

    def on_use(self, image: Openable) -> None:
        """Mark an open image as the most recently used."""
        self._open.pop(image, None)
        self._open[image] = self._sweeps
        self.close_surplus()

    def close_surplus(self) -> None:
        """Close unused images beyond the limit, but never the one that was used last."""
        surplus = len(self._open) - self.max_open
        for image in [*self._open][:-1] if surplus > 0 else ():
            if surplus and image.close_if_unused():
                surplus -= 1

    def close_unused(self, awake: Collection[Openable]) -> None:
        """Close a few long-unused images, except those in `awake`."""
        with self.lock:
            self._sweeps += 1
            old = takewhile(lambda image: self._sweeps - self._open[image] >= MAX_IDLE_SWEEPS, self._open)
            for image in [*islice((image for image in old if image not in awake), MAX_CLOSES_PER_SWEEP)]:
                image.close_if_unused()

    def on_closed(self, image: Openable) -> None:
        """Stop tracking a closed image."""
        self._open.pop(image, None)
