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

from redraft.node.transport.keepalive import WORDS, SharedStatus
from redraft.server.net.certificates import peer_options
from redraft.server.sidecars import keepalive_main
from redraft.server.sidecars.keepalive_ipc import KeepaliveConfig, encode_config

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.server.loop.reactor import Reactor

log = logging.getLogger("redraft.peers")

POLL_SECONDS = 0.5
"""Interval for checking that the sidecar is running and has the current configuration."""
MIN_BACKOFF_SECONDS = 0.1
MAX_BACKOFF_SECONDS = 30.0
EXIT_TIMEOUT_SECONDS = 1.0
"""Grace period for the sidecar to exit."""


def keepalive_config(node: Node) -> KeepaliveConfig:
    """Build the sidecar's configuration from the node's current state."""
    settings, caller = node.settings, node.network.dialer
    return KeepaliveConfig(
        caller.id, caller.cluster.id, caller.cluster.secret, caller.cluster.password, caller.incarnation,
        caller.introduction, caller.address, caller.may_have_legacy_peers, node.network.members.peer_addresses(),
        peer_options(settings) if settings.tls_cluster else {}, node.network.routes.relayed(), caller.cluster.accepted,
    )  # fmt: skip


def _memory_file() -> int:
    """Return the descriptor of an anonymous in-memory file, so that writes never wait for a disk."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("redraft-pulse", os.MFD_CLOEXEC)
    # Pythons built against an older C library, such as conda-forge's, lack memfd_create.
    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        return os.dup(file.fileno())


class KeepaliveSupervisor:
    """Supervises a node's keepalive process."""

    def __init__(self, node: Node, reactor: Reactor) -> None:
        """Create the memory shared between the node and the sidecar. Raises OSError."""
        self._node = node
        self._reactor = reactor
        self._descriptor = _memory_file()
        os.ftruncate(self._descriptor, 8 * WORDS)
        shared_status = SharedStatus(memoryview(mmap.mmap(self._descriptor, 8 * WORDS)))
        node.network.liveness.shared_status, node.disk.began_ns = shared_status, shared_status.disk_began_ns
        self._process: subprocess.Popen[bytes] | None = None
        self._sent_config: KeepaliveConfig | None = None

    async def run(self) -> None:
        """Start, reconfigure and restart the sidecar until cancelled."""
        pause, since = MIN_BACKOFF_SECONDS, trio.current_time()
        try:
            while True:
                config = keepalive_config(self._node)
                if self._process is not None and (status := self._process.poll()) is not None:
                    log.warning("the keepalive process exited with status %d; restarting it", status)
                    self._stop()
                    if trio.current_time() - since > MAX_BACKOFF_SECONDS:
                        pause = MIN_BACKOFF_SECONDS
                    await trio.sleep(pause)
                    pause = min(2 * pause, MAX_BACKOFF_SECONDS)
                if self._process is None and config.peers:
                    since = trio.current_time()
                    self._start()
                if self._process is not None and config != self._sent_config:
                    self._send_config(config)
                await self._reactor.pause(POLL_SECONDS)
        finally:
            self._stop()
            self._node.network.liveness.shared_status = SharedStatus()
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

    def _send_config(self, config: KeepaliveConfig) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        data = encode_config(config)
        framed = keepalive_main.LENGTH.pack(len(data)) + data
        try:
            # A full pipe means that the sidecar is stuck.
            if os.write(self._process.stdin.fileno(), framed) < len(framed):
                self._process.kill()
        except OSError:
            self._process.kill()
        self._sent_config = config

    def _stop(self) -> None:
        process, self._process, self._sent_config = self._process, None, None
        if process is None:
            return
        assert process.stdin is not None
        process.stdin.close()
        try:
            process.wait(EXIT_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


async def run_keepalive(node: Node, reactor: Reactor) -> None:
    """Run the keepalive sidecar until cancelled. If the system does not allow it, warn and continue without."""
    try:
        supervisor = KeepaliveSupervisor(node, reactor)
    except OSError as error:
        log.warning("out-of-band keepalives are disabled: %s", error)
        await trio.sleep_forever()
    await supervisor.run()
