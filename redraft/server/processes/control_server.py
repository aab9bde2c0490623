"""The parent's end of the control channels of `--processes`: one configuration for all children.

A client of the shared port cannot choose its process, so the parent owns the configuration and changes it one request
at a time. When CONFIG SET answers OK, every registered child has applied it, and any other child will before it serves.
If a child refuses or does not answer, all of them revert.
"""

from __future__ import annotations

import math
import os
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress

import trio

from redraft.config.options import Option
from redraft.config.settings import Settings
from redraft.config.sharing import AT_START, SHARED
from redraft.errors import CommandError
from redraft.node.base.shared_config import PauseChange, RewriteConfig, SetConfig
from redraft.server.processes.control_messages import (
    Inherited,
    Message,
    MessageReader,
    Ping,
    Register,
    Result,
    Revert,
    Sources,
    Stop,
    encode,
    failure,
)

TIMEOUT_SECONDS = 10.0
"""How long a child may take to apply a change."""
STOP_NOTICE_SECONDS = 1.0
"""How long a stalled child delays SHUTDOWN."""


class _Call:
    """A request to a child. It ends without an error if the child exits, since its replacement registers again."""

    def __init__(self) -> None:
        self.done = trio.Event()
        self.error = ""


class _Channel:
    """The connection to one child. Sending never blocks, so a timeout cannot cut a message in half."""

    def __init__(self, name: str, stream: trio.abc.Stream) -> None:
        self.name = name
        self.is_open = True
        self._stream = stream
        self._calls: deque[_Call] = deque()
        self._outgoing, self._unsent = trio.open_memory_channel[Message](math.inf)
        self._incoming, self.requests = trio.open_memory_channel[Message](math.inf)

    def send(self, message: Message) -> None:
        self._outgoing.send_nowait(message)

    def call(self, request: Message) -> _Call:
        call = _Call()
        if self.is_open:
            self._calls.append(call)
            self.send(request)
        else:
            call.done.set()
        return call

    async def run(self) -> None:
        """Exchange messages until the child closes its end."""
        reader = MessageReader()
        async with self._stream, trio.open_nursery() as nursery:
            nursery.start_soon(self._write)
            with suppress(trio.BrokenResourceError):
                async for data in self._stream:
                    for message in reader.feed(data):
                        self._dispatch(message)
            nursery.cancel_scope.cancel()
        self.is_open = False
        self._incoming.close()
        for call in self._calls:
            call.done.set()

    def _dispatch(self, message: Message) -> None:
        if isinstance(message, Result):
            call = self._calls.popleft()
            call.error = message.error
            call.done.set()
        else:
            self._incoming.send_nowait(message)

    async def _write(self) -> None:
        with suppress(trio.BrokenResourceError):
            async for message in self._unsent:
                await self._stream.send_all(encode(message))


class ControlServer:
    """Owns the settings that the children share."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._changed: dict[Option, None] = {}
        self._registered: list[_Channel] = []
        self._inherited: dict[str, Inherited] = {}
        """The last report of each child. A recovery may lower its version."""
        self._pauses: list[PauseChange] = []
        """The pauses that may still be active, oldest first."""
        self._unpaused_ns = 0
        self._lock = trio.Lock()
        self.stop_requested = trio.Event()
        """Set by SHUTDOWN at the shared port."""

    def overrides(self) -> str:
        """The changes since the start, as lines to append to the configuration of a restarted child. It gets the shared
        options when it registers, since it would otherwise declare them as its own."""
        return self.settings.overrides([each for each in self._changed if each.name not in SHARED])

    async def ping(self) -> None:
        """Wait until every registered child has answered or exited."""
        for call in [channel.call(Ping()) for channel in self._registered]:
            await call.done.wait()

    async def serve(self, name: str, stream: trio.abc.Stream, on_registered: Callable[[], None]) -> None:
        """Answer one child until it exits. A request that it has sent is completed even then."""
        channel = _Channel(name, stream)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.run)
            async for request in channel.requests:
                async with self._lock:
                    try:
                        match request:
                            case Register():
                                await self._register(channel)
                                on_registered()
                            case SetConfig():
                                await self._set(channel, request)
                            case PauseChange():
                                self._share_pause(request)
                            case Stop():
                                with trio.move_on_after(STOP_NOTICE_SECONDS):
                                    await _broadcast(self._registered, request)
                                self.stop_requested.set()
                            case Inherited():
                                self._inherit(channel, request)
                            case RewriteConfig():
                                await trio.to_thread.run_sync(self.settings.rewrite, None, request.users)
                    except CommandError as error:
                        channel.send(failure(error))
                    else:
                        channel.send(Result())
        if channel in self._registered:
            self._registered.remove(channel)

    async def _register(self, channel: _Channel) -> None:
        settings = self.settings
        paths = (settings.config_file, settings.aclfile, settings.acl_path)
        await _broadcast([channel], Sources(*map(os.fsencode, paths)))
        await _broadcast([channel], SetConfig(settings.pairs(self._changed)))
        for pause in self._pauses:
            await _broadcast([channel], pause)
        self._registered.append(channel)

    def _inherit(self, channel: _Channel, report: Inherited) -> None:
        """A restarted child replays changes that may precede a CONFIG SET. They must override it nowhere."""
        self._inherited[channel.name] = report
        self.settings.inherit(max(self._inherited.values(), key=lambda each: each.version).values)
        if shared := [each for each in self._changed if each.name in SHARED and each.name not in AT_START]:
            channel.call(SetConfig(self.settings.pairs(shared)))

    def _share_pause(self, change: PauseChange) -> None:
        """Changes from different children may arrive out of order."""
        if not change.until_ns:
            self._unpaused_ns = max(self._unpaused_ns, change.issued_ns)
        pauses = sorted([*self._pauses, change], key=lambda each: each.issued_ns)
        self._pauses = [
            each for each in pauses if each.issued_ns > self._unpaused_ns and each.until_ns > change.issued_ns
        ]
        for channel in self._registered:  # one that has just started has no links to its siblings yet
            channel.call(change)

    async def _set(self, origin: _Channel, request: SetConfig) -> None:
        options = self.settings.parse_changes(request.pairs)
        others = [channel for channel in self._registered if channel is not origin]
        # A revert cannot undo side effects such as eviction, so find the likely failures first: a stalled child,
        # and a value that every child would refuse.
        await _broadcast(others, Ping())
        affected = [origin]
        try:
            await _broadcast(affected, request)
            affected += others
            await _broadcast(others, request)
            self.settings.set_many(request.pairs)
        except CommandError as error:
            try:
                await _broadcast(affected, Revert())
            except CommandError:
                raise CommandError(
                    f"{error}; not every process has confirmed the rollback, repeat the command"
                ) from None
            raise
        self._changed |= dict.fromkeys(options)


async def _broadcast(channels: Sequence[_Channel], request: Message) -> None:
    """Send a request to the children and wait for all results. Raises CommandError."""
    deadline = trio.current_time() + TIMEOUT_SECONDS
    for channel, call in [(channel, channel.call(request)) for channel in channels]:
        with trio.move_on_at(deadline):
            await call.done.wait()
        if not call.done.is_set():
            raise CommandError(f"ERR CONFIG SET failed - process {channel.name} is not responding")
        if call.error:
            raise CommandError(call.error)
