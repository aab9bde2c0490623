"""How many images of a node are open at once: each takes memory and descriptors, and of a thousand shards most rest.

Beyond `most`, images that nobody uses are closed, those first that were used longest ago. They are opened again when
they are needed, which takes 30 ms or more. Below the limit, an image is closed when its shard rests and nobody has used
it for a minute.

An image that is in use stays open beyond the limit, and a snapshot's copy is not counted. These are few: a node flushes
four shards and sends four snapshots at a time (`server.transfer.snapshot_queue`), and each other node sends it one. Digests have
no limit of their own: each client that waits for REDRAFT DIGEST holds one image open.

Thread safety: whoever opens, closes or counts uses holds `lock`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import islice, takewhile
from typing import Protocol

from rocksdict import Cache

from redraft.storage.rocks import LEAST_OPEN_FILES

MOST_OPEN = 256
"""Where more shards than this are busy, an image is opened for each flush: that holds the node up for 30 ms or more."""
FILES_OF_AN_IMAGE = LEAST_OPEN_FILES
"""The descriptors that an open image takes at most. More are of little use, since images are read from end to end."""
UNUSED_LOOKS = 60
"""An image is closed when nobody has used it for so many calls of `close_unused`, of which there is one a second."""
CLOSED_AT_A_TIME = 4
"""So many are closed by one call: the node is held up meanwhile."""
CACHE_BYTES = 4 << 20
"""Blocks that all images of a node keep in memory together."""


class Openable(Protocol):
    """What `OpenImages` needs of an image."""

    def open_for_writing(self) -> None: ...

    def make_place(self) -> None:
        """Make its directory, where there is none yet."""

    def rest(self) -> bool:
        """Close it, unless somebody uses it; whether it is closed."""


class OpenImages:
    """The images of one node that are open."""

    def __init__(self, lock: AbstractContextManager[object] | None = None, most: int = MOST_OPEN) -> None:
        """`lock` must be reentrant (`threading.RLock`); none is needed where there is one thread."""
        self.most = most
        self.cache = Cache(CACHE_BYTES)
        self.lock = nullcontext() if lock is None else lock
        self._open: dict[Openable, int] = {}
        """The look after which each was used last. The one that was used longest ago comes first."""
        self._looks = 0

    def __len__(self) -> int:
        return len(self._open)

    def open_first(self, images: Sequence[Openable]) -> None:
        """Open the first `most` images for writing, and close the others. Each gets its directory, since snapshots
        are received beside it. Raises StorageError, DamagedDataError."""
        for image in images[: self.most]:
            image.open_for_writing()
        for image in images[self.most :]:
            image.make_place()
            image.rest()

    def limit_files(self, files: int) -> None:
        """Keep no more images open than fit into so many descriptors, and at least one."""
        with self.lock:
            self.most = max(1, min(MOST_OPEN, files // FILES_OF_AN_IMAGE))
            self.close_surplus()

    def on_use(self, image: Openable) -> None:
        """An image is open, and used now."""
        self._open.pop(image, None)
        self._open[image] = self._looks
        self.close_surplus()

    def close_surplus(self) -> None:
        """Close unused images beyond the limit, but never the one that was used last."""
        surplus = len(self._open) - self.most
        for image in [*self._open][:-1] if surplus > 0 else ():
            if surplus and image.rest():
                surplus -= 1

    def close_unused(self, awake: Collection[Openable]) -> None:
        """Close a few images that nobody has used for long, but none of the shards that are `awake`."""
        with self.lock:
            self._looks += 1
            old = takewhile(lambda image: self._looks - self._open[image] >= UNUSED_LOOKS, self._open)
            for image in [*islice((image for image in old if image not in awake), CLOSED_AT_A_TIME)]:
                image.rest()

    def on_closed(self, image: Openable) -> None:
        """An image is closed."""
        self._open.pop(image, None)
