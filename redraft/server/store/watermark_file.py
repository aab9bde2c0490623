"""What a node remembers of others' promises (`node.peers.peer_watermarks`), written to its directory by more than one thread.

The main thread writes at once when another node has restarted; a second thread writes the others' progress at times.
Whoever writes last writes the newest.
"""

from __future__ import annotations

import logging
import time
from threading import Lock

from redraft.common.log_throttle import Often
from redraft.errors import StorageError
from redraft.storage.directory import DataDirectory

log = logging.getLogger("redraft")


class PromisesFile:
    """The file in which a node keeps what it knows about the promises of others."""

    def __init__(self, directory: DataDirectory) -> None:
        self.newest = b""
        """The newest content. The main thread sets it."""
        self._directory = directory
        self._lock = Lock()
        self._often = Often(time.monotonic_ns)

    def keep(self, data: bytes) -> None:
        """Write this, the newest."""
        self.newest = data
        self.write()

    def write(self) -> None:
        """Write the newest. A failure is only logged: the node can do without the file."""
        with self._lock:
            try:
                self._directory.keep_promises(self.newest)
            except StorageError as error:
                self._often.warning(log, "", "what other nodes have promised is not kept: %s", error)
