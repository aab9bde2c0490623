"""Computes the digest of a shard's image in the background, for REDRAFT DIGEST."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

from redraft.errors import CorruptDataError
from redraft.node.base.jobs import Jobs
from redraft.node.replica.flush.flusher import Flusher
from redraft.node.replica.flush.storage import ImageDigest, ShardStorage


class ImageDigests:
    """Serves the digest requests of one shard."""

    def __init__(self, flusher: Flusher, storage: ShardStorage, jobs: Jobs) -> None:
        self._flusher = flusher
        self._storage = storage
        self._jobs = jobs

    def request(self, on_done: Callable[[ImageDigest], None], on_failed: Callable[[str], None]) -> None:
        """Flush everything applied so far, then compute a digest. A corrupt image is rebuilt first. If the disk is
        full, `on_failed` gets the reason."""
        self._flusher.request(lambda: self._compute(on_done, on_failed), on_failed)

    def _compute(self, on_done: Callable[[ImageDigest], None], on_failed: Callable[[str], None]) -> None:
        def repair_and_retry(error: CorruptDataError) -> None:
            self._flusher.repair.on_corrupt(error)
            self.request(on_done, on_failed)

        try:
            compute = self._storage.digest()
        except CorruptDataError as error:
            repair_and_retry(CorruptDataError(str(error)))
            return
        found: list[ImageDigest | CorruptDataError] = []
        using = ExitStack()
        using.enter_context(self._flusher.using_image())

        def run() -> None:
            try:
                found.append(compute())
            except CorruptDataError as error:
                # Keep only the text: the traceback would keep the image's iterators, and thus the image, open.
                found.append(CorruptDataError(str(error)))

        def on_computed() -> None:
            using.close()
            if isinstance(found[0], CorruptDataError):
                repair_and_retry(found[0])
            else:
                on_done(found[0])

        self._jobs.add(run, on_computed)
