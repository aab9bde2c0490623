"""Starts, configures and restarts the keepalive sidecar (`keepalive_main`).

A node without peers runs none. If the sidecar cannot run, the node still works, but peers treat a stall longer than the
election timeout as a failure.

The sidecar exits with the node, when its input pipe closes. The only other descriptor passed to it is the shared memory
that shows the node's progress (`node.transport.keepalive`).
"""

from __future__ import annotations

import logging
import mmap
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from redraft.node.transport.keepalive import WORDS, Board
from redraft.server.net.certificates import peer_options
from redraft.server.sidecars import keepalive_main
from redraft.server.sidecars.keepalive_ipc import Orders, encode_orders

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.server.loop.reactor import Reactor

log = logging.getLogger("redraft.peers")

LOOK_SECONDS = 0.5
"""Interval for checking that the sidecar is running and has the current configuration."""
FIRST_PAUSE_SECONDS = 0.1
LAST_PAUSE_SECONDS = 30.0
END_SECONDS = 1.0
"""Grace period for the sidecar to exit."""


def orders_of(node: Node) -> Orders:
    """Build the sidecar's configuration from the node's current state."""
    settings, caller = node.settings, node.caller
    return Orders(
        caller.id, caller.cluster.id, caller.cluster.secret, caller.cluster.password, caller.incarnation,
        caller.introduction, caller.address, caller.meets_older, node.members.others(),
        peer_options(settings) if settings.tls_cluster else {},
    )  # fmt: skip


def _memory_file() -> int:
    """Return the descriptor of an anonymous in-memory file, so that writes never wait for a disk."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("redraft-pulse", os.MFD_CLOEXEC)
    # Pythons built against an older C library, such as conda-forge's, lack memfd_create.
    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        return os.dup(file.fileno())


class PulseKeeper:
    """Supervises a node's keepalive process."""

    def __init__(self, node: Node, reactor: Reactor) -> None:
        """Create the memory shared between the node and the sidecar. Raises OSError."""
        self._node = node
        self._reactor = reactor
        self._descriptor = _memory_file()
        os.ftruncate(self._descriptor, 8 * WORDS)
        board = mmap.mmap(self._descriptor, 8 * WORDS)
        node.liveness.board = Board(memoryview(board).cast("q"))
        self._process: subprocess.Popen[bytes] | None = None
        self._told: Orders | None = None

    async def run(self) -> None:
        """Start, reconfigure and restart the sidecar until cancelled."""
        pause, since = FIRST_PAUSE_SECONDS, trio.current_time()
        try:
            while True:
                orders = orders_of(self._node)
                if self._process is not None and (status := self._process.poll()) is not None:
                    log.warning("the keepalive process exited with status %d; restarting it", status)
                    self._end()
                    if trio.current_time() - since > LAST_PAUSE_SECONDS:
                        pause = FIRST_PAUSE_SECONDS
                    await trio.sleep(pause)
                    pause = min(2 * pause, LAST_PAUSE_SECONDS)
                if self._process is None and orders.peers:
                    since = trio.current_time()
                    self._start()
                if self._process is not None and orders != self._told:
                    self._tell(orders)
                await self._reactor.pause(LOOK_SECONDS)
        finally:
            self._end()
            self._node.liveness.board = Board([0] * WORDS)
            os.close(self._descriptor)

    def _start(self) -> None:
        paths = os.pathsep.join(path for path in sys.path if os.path.isabs(path))
        # -S: skip site initialization, since the import paths are passed explicitly.
        command = [sys.executable, "-IS", str(Path(keepalive_main.__file__).resolve()), str(self._descriptor), paths]
        try:
            # A new session shields it from signals sent to the node's process group.
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, pass_fds=(self._descriptor,),
                start_new_session=True,
            )  # fmt: skip
        except OSError as error:
            log.warning("could not start the keepalive process: %s", error)
            return
        assert self._process.stdin is not None
        os.set_blocking(self._process.stdin.fileno(), False)

    def _tell(self, orders: Orders) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        data = encode_orders(orders)
        framed = keepalive_main.LENGTH.pack(len(data)) + data
        try:
            # A full pipe means that the sidecar is stuck.
            if os.write(self._process.stdin.fileno(), framed) < len(framed):
                self._process.kill()
        except OSError:
            self._process.kill()
        self._told = orders

    def _end(self) -> None:
        process, self._process, self._told = self._process, None, None
        if process is None:
            return
        assert process.stdin is not None
        process.stdin.close()
        try:
            process.wait(END_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


async def keep_pulse(node: Node, reactor: Reactor) -> None:
    """Run the keepalive sidecar until cancelled. If the system does not allow it, warn and continue without."""
    try:
        keeper = PulseKeeper(node, reactor)
    except OSError as error:
        log.warning("out-of-band keepalives are disabled: %s", error)
        await trio.sleep_forever()
    await keeper.run()
