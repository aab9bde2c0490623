"""A child's end of the control channel of `--processes`; see `control_server`."""

from __future__ import annotations

import os
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import trio

from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.node.base.shared_config import ConfigRequest, OnResult, PauseChange, SetConfig
from redraft.server.processes.control_messages import (
    FD_VARIABLE,
    Inherited,
    Message,
    MessageReader,
    Register,
    Result,
    Revert,
    Sources,
    Stop,
    encode,
    failure,
)

RECEIVE_BYTES = 1 << 16
_PORTS = ("port", "tls-port")
_PARENT_GONE = "ERR the parent of this server's processes has exited; restart the server to change its configuration"


class ControlClient:
    """Sends this node's CONFIG commands to the parent, and applies the changes that the parent distributes."""

    def __init__(self, channel: socket.socket, settings: Settings, on_pause: Callable[[PauseChange], None]) -> None:
        self.channel = channel
        self._settings = settings
        self._on_pause = on_pause
        self._reader = MessageReader()
        self._pending: deque[OnResult] = deque()
        self._undo: list[tuple[bytes, bytes]] = []
        self._is_connected = True
        self.flushes_on_signal = True
        """False once a client has stopped the server with SHUTDOWN NOSAVE."""

    @classmethod
    def register(cls, settings: Settings, on_pause: Callable[[PauseChange], None]) -> ControlClient | None:
        """Catch up with changes made since this process was spawned; None without a parent. Raises CommandError."""
        descriptor = os.environ.pop(FD_VARIABLE, None)
        if descriptor is None:
            return None
        channel = socket.socket(fileno=int(descriptor))
        channel.set_inheritable(False)
        client = cls(channel, settings, on_pause)
        client.execute(Register())
        return client

    def submit(self, request: ConfigRequest | Register | Stop | PauseChange | Inherited, on_result: OnResult) -> None:
        """Start a request; `on_result` is called later. Raises CommandError."""
        if isinstance(request, SetConfig):
            # Values that cannot change may differ between processes, so they are checked here and not distributed.
            options = self._settings.parse_changes(request.pairs, fixed=_PORTS)
            local = {option.name.encode() for option in options if option.is_fixed or option.name in _PORTS}
            request = SetConfig([pair for pair in request.pairs if pair[0].lower() not in local])
        if not self._is_connected:
            raise CommandError(_PARENT_GONE)
        self._pending.append(on_result)
        self._send(request)

    def share_pause(self, change: PauseChange) -> None:
        """Have the parent pass a change to the processes that are down or still starting."""
        if self._is_connected:
            self.submit(change, lambda _: None)

    def share_inherited(self, version: int) -> None:
        """Tell the parent the cluster's settings, which it needs for CONFIG REWRITE and for restarted processes."""
        if self._is_connected:
            self.submit(Inherited(self._settings.inherited, version), lambda _: None)

    def stop_all(self, *, flush: bool) -> bool:
        """Ask the parent to stop all processes. Returns False if it has exited."""
        if self._is_connected:
            self.submit(Stop(flush), lambda _: None)
        return self._is_connected

    def execute(self, request: ConfigRequest | Register) -> None:
        """Block until a request is done. The parent's requests are served meanwhile, so that two children which block
        at once do not deadlock. Raises CommandError."""
        results: list[CommandError | None] = []
        self.submit(request, results.append)
        while not results:
            self._receive()
        if results[0] is not None:
            raise results[0]

    async def run(self, wake: Callable[[], None]) -> None:
        """Serve the channel until the parent exits. `wake` schedules a tick of the node."""
        with self.channel:
            try:
                while self._is_connected:
                    await trio.lowlevel.wait_readable(self.channel)
                    with suppress(BlockingIOError):  # `execute` has read it.
                        self._receive(socket.MSG_DONTWAIT)
                    wake()
            finally:
                self._is_connected = False

    def _send(self, message: Message) -> None:
        with suppress(ConnectionError):  # The next read reports it.
            self.channel.sendall(encode(message))

    def _receive(self, flags: int = 0) -> None:
        try:
            data = self.channel.recv(RECEIVE_BYTES, flags)
        except ConnectionError:
            data = b""
        if not data:
            self._is_connected = False
            while self._pending:
                self._pending.popleft()(CommandError(_PARENT_GONE))
        for message in self._reader.feed(data):
            if isinstance(message, Result):
                self._pending.popleft()(CommandError(message.error) if message.error else None)
            else:
                self._send(self._handle(message))

    def _handle(self, request: Message) -> Result:
        settings = self._settings
        try:
            match request:
                case SetConfig(pairs):
                    self._undo = []
                    previous = settings.pairs(settings.parse_changes(pairs))
                    settings.set_many(pairs)
                    self._undo = previous
                case Stop(flush):
                    self.flushes_on_signal = flush
                case PauseChange():
                    self._on_pause(request)
                case Revert():
                    settings.set_many(self._undo)
                case Sources(config_file, aclfile, acl_path):
                    settings.acl_path = os.fsdecode(acl_path)
                    settings.config_file, settings.aclfile = os.fsdecode(config_file), os.fsdecode(aclfile)
        except CommandError as error:
            return failure(error)
        return Result()
