"""The target of an import, with one pipeline to each shard's leader.

All I/O runs in the caller's thread: while it waits for a full pipeline, every pipeline is serviced.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable
from functools import partial
from socket import socket

from redraft.cli.common.client import NO_ANSWER
from redraft.cli.transfer.pipeline import BrokenLaneError, Lane, Listener
from redraft.cli.transfer.shards import Shards
from redraft.errors import UserError

SILENCE_SECONDS = 60.0
"""A connection is reopened if no reply arrives for this long."""
PATIENCE_SECONDS = 120.0
"""The import gives up when it reaches no node for this long."""
PAUSE_SECONDS = 0.5
"""The delay between connection attempts."""


class Target:
    """The pipelines to a node or cluster."""

    def __init__(self, shards: Shards, listener: Listener, tell: Callable[[str], None]) -> None:
        """`tell` prints a status message for the user."""
        self._shards = shards
        self._tell = tell
        self.lanes = [Lane(partial(self._connect, index), listener) for index in range(shards.count)]

    def _connect(self, index: int) -> socket:
        return self._shards.connect(index).detach()

    def lane_of(self, key: bytes) -> Lane:
        """The pipeline to a key's shard."""
        return self.lanes[self._shards.index_of(key)]

    def make_room(self, lane: Lane) -> None:
        """Wait until a pipeline is no longer full. Raises UserError if the target stays unreachable."""
        while lane.is_full:
            self._serve()

    def finish(self) -> None:
        """Send all batches and wait for their replies. Raises UserError."""
        for lane in self.lanes:
            lane.close_batches()
        while not all(lane.is_idle for lane in self.lanes):
            self._serve()

    def close(self) -> None:
        """Close all connections."""
        for lane in self.lanes:
            lane.hang_up()

    def _serve(self) -> None:
        """Open missing connections and run one round of I/O. Raises UserError."""
        busy = [lane for lane in self.lanes if not lane.is_idle]
        for lane in busy:
            if lane.socket is None:
                self._open(lane)
        opened = {lane.socket: lane for lane in busy if lane.socket is not None}
        writing = [found for found, lane in opened.items() if lane.wants_to_write]
        readable, writable, _ = select.select([*opened], writing, [], PAUSE_SECONDS)
        for found, take in [*((each, Lane.write) for each in writable), *((each, Lane.read) for each in readable)]:
            lane = opened[found]
            if lane.socket is not None:
                try:
                    take(lane)
                except BrokenLaneError as error:
                    self._on_lost(lane, str(error))
        now = time.monotonic()
        for lane in opened.values():
            if lane.socket is not None and not lane.is_idle and now - lane.heard_at > SILENCE_SECONDS:
                self._on_lost(lane, f"no answer for {SILENCE_SECONDS:.0f} s")

    def _open(self, lane: Lane) -> None:
        try:
            lane.open()
        except (OSError, UserError) as error:
            if isinstance(error, UserError) and error.exit_code != NO_ANSWER:
                raise
            self._on_lost(lane, str(error).removeprefix("redraft: "))

    def _on_lost(self, lane: Lane, why: str) -> None:
        """Close a failed connection and pause before the retry. Raises UserError after `PATIENCE_SECONDS` without
        progress."""
        lane.hang_up()
        if time.monotonic() - lane.advanced_at > PATIENCE_SECONDS:
            raise UserError(f"redraft: the target is unreachable: {why}", exit_code=NO_ANSWER)
        self._tell(f"reconnecting to the target: {why}")
        time.sleep(PAUSE_SECONDS)
