"""The option archive-log: the node's end of it.

What `redraft backup --follow` does, a process beside the node does for the whole cluster, as a client of its nodes. So
a target that is slow, full or gone holds up nobody. There is one such process, at the node that leads the config
group. Whoever leads next goes on where the last one has ended.

Invariants: the process ends with this one, since it reads a pipe that ends then; one that has ended is started again,
after growing pauses.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from redraft.errors import reason_of
from redraft.server.net.certificates import peer_options
from redraft.server.net.listeners import own_address
from redraft.server.sidecars.archiver_ipc import LENGTH, Orders, decode_told, encode_orders

if TYPE_CHECKING:
    from redraft.node.node import Node
    from redraft.server.loop.reactor import Reactor

log = logging.getLogger("redraft.archive")

LOOK_SECONDS = 0.5
"""How long it waits between two looks at what should be done."""
FIRST_PAUSE_SECONDS = 1.0
LAST_PAUSE_SECONDS = 30.0
"""The shortest and the longest pause before a process that has ended is started again."""
SILENT_SECONDS = 60.0
"""A process that says nothing for so long is held up: it speaks every second."""
MAX_LAG_MS = 60_000
"""The archive counts as failing when the latest restorable time is older than this."""
END_SECONDS = 3.0
"""How long it may take to end once it was told to."""
NICENESS = 10
"""The process runs at a lower priority than the node."""


class Archive:
    """Has one process archive the cluster while this node should."""

    def __init__(self, node: Node, reactor: Reactor) -> None:
        self._node = node
        self._reactor = reactor
        self.trouble = ""
        """Why archiving is held up for now; empty while it goes on."""
        self.until_ms = 0
        """The latest restorable time, as the archiver reports it (`cli.backup.coverage`)."""
        self._gaps = 0
        self._heard_at = 0.0
        self._last_words = ""
        """What the process has said since all was well, to be told if it ends."""
        self._is_at_work = False

    def status(self) -> str:
        """As INFO tells it. `standby`: another node should do it."""
        if not self._is_at_work:
            return "standby" if self._node.settings.archive_log else "off"
        return "failing" if self.trouble else "ok" if self.until_ms else "starting"

    def statistics(self) -> dict[str, Any]:
        """The figures that INFO shows of the archive."""
        return {
            "archive_log_status": self.status(),
            "archive_log_until_ms": self.until_ms,
            "archive_log_gaps": self._gaps,
            "archive_log_error": self.trouble,
        }

    async def run(self) -> None:
        """Keep the process running while it is wanted; for ever."""
        pause = FIRST_PAUSE_SECONDS
        while True:
            orders = self._orders()
            self._is_at_work = orders is not None
            if orders is None:
                self.until_ms, self.trouble, pause = 0, "", FIRST_PAUSE_SECONDS
                await self._reactor.pause(LOOK_SECONDS)
                continue
            began = trio.current_time()
            await self._follow(orders)
            if self._orders() == orders:
                pause = FIRST_PAUSE_SECONDS if trio.current_time() - began > LAST_PAUSE_SECONDS else pause
                await trio.sleep(pause)
                pause = min(2 * pause, LAST_PAUSE_SECONDS)
            else:
                self.until_ms = 0  # it may describe another location

    def _orders(self) -> Orders | None:
        """What is to be done now; None while nothing is, or another node does it."""
        settings = self._node.settings
        if not settings.archive_log or not self._node.config.leads():
            return None
        listeners, tls = self._reactor.acceptor.listeners, settings.tls_cluster
        if any(listener.socket.fileno() < 0 for listener in listeners):  # the node is shutting down
            return None
        if not (address := own_address(listeners, tls=tls)):
            address, tls = own_address(listeners, tls=True), True
        options = peer_options(settings) if tls else {}
        return Orders(settings.archive_log, settings.archive_keep, address, settings.requirepass, options)

    async def _follow(self, orders: Orders) -> None:
        """Run the process until it ends, or other orders are due."""
        try:
            process = await trio.lowlevel.open_process(
                # -P: what lies in the current directory is not imported.
                [sys.executable, "-P", "-m", "redraft.cli.commands.archiver"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # a signal to the node's group is meant for the node
            )
        except OSError as error:
            self._complain(f"its process does not start: {reason_of(error)}")
            return
        try:
            with suppress(OSError):  # it may be forbidden to services; the copies are as good without it
                os.setpriority(os.PRIO_PROCESS, process.pid, NICENESS)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, orders, nursery.cancel_scope)
                await self._listen(process, encode_orders(orders))
                status = await process.wait()
                self._complain(self._last_words or f"its process has ended with {status}")
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await _end(process)

    async def _listen(self, process: trio.Process, orders: bytes) -> None:
        """Give orders, and take what is said until the process ends."""
        assert process.stdin is not None
        assert process.stdout is not None
        self._heard_at, self._last_words, rest = trio.current_time(), "", b""
        try:
            await process.stdin.send_all(LENGTH.pack(len(orders)) + orders)
            async for data in process.stdout:
                self._heard_at = trio.current_time()
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    self._on_line(line)
        except trio.BrokenResourceError:
            pass  # it has ended

    def _on_line(self, line: bytes) -> None:
        try:
            told = decode_told(line)
        except msgspec.MsgspecError:  # Python says why the process ends
            self._last_words = line.decode(errors="replace").strip() or self._last_words
            return
        if told.backup:
            log.info("archive-log: there is another backup, %s", told.backup)
        if told.gap:
            self._gaps += 1
            self.until_ms = 0
        if told.until_ms:
            self.until_ms = told.until_ms
        if told.trouble:
            self._last_words = told.trouble
            self._complain(told.trouble)
        elif told.until_ms and self._node.sides[0].clocks.now_us() // 1000 - told.until_ms > MAX_LAG_MS:
            self._complain(f"the latest restorable time is more than {MAX_LAG_MS // 1000} s old")
        elif told.until_ms:
            if self.trouble:
                log.info("archive-log: it goes on")
            self._last_words = self.trouble = ""

    async def _watch(self, orders: Orders, scope: trio.CancelScope) -> None:
        """Cancel `scope` when the orders change; until then, complain if the process is silent for too long."""
        while self._orders() == orders:
            if trio.current_time() - self._heard_at > SILENT_SECONDS:
                self._complain(f"{orders.place} does not respond")
            await self._reactor.pause(LOOK_SECONDS)
        scope.cancel()

    def _complain(self, sentence: str) -> None:
        """Log why archiving is held up, unless that reason was the last one logged."""
        sentence = sentence.removeprefix("redraft: ")
        if sentence != self.trouble:
            log.warning("archive-log: %s", sentence)
            self.trouble = sentence


async def _end(process: trio.Process) -> None:
    """Have the process end, in order if it can."""
    assert process.stdin is not None
    assert process.stdout is not None
    await process.stdin.aclose()
    with trio.move_on_after(END_SECONDS):
        await process.wait()
    if process.returncode is None:
        process.kill()
        with trio.move_on_after(END_SECONDS):  # one that a dead disk holds does not end
            await process.wait()
    await process.stdout.aclose()
