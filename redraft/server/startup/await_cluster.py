"""A stub server that waits to be assigned to a cluster (`await-cluster`, `redraft cluster create`).

The node has no identity or data yet, so the stub answers a few commands on its listeners until the first REDRAFT FOUND
or REDRAFT INVITE. Startup then continues as with `initial-cluster` or `join`, respectively (see `identity.py`).
"""

from __future__ import annotations

import logging
import secrets
import socket
from collections.abc import Callable, Sequence
from typing import NamedTuple

import trio

from redraft.acl.user import DEFAULT_USER, User
from redraft.assembly.commands import TABLE
from redraft.cluster.invitation import SHARED_PORT, Invitation, JoinInvitation, parse_join_invitation, read_invitation
from redraft.cluster.users import UserTable
from redraft.commands import errors
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.features.users.access_state import AccessStore
from redraft.features.users.definitions import UserDefinitions
from redraft.features.users.node_logins import NODE_USER
from redraft.levels import FIRST
from redraft.node.base.user_directory import UserDirectory
from redraft.node.transport.handshake import NONCE_BYTES
from redraft.node.transport.login import LOGIN, is_valid_login
from redraft.redis_version import reported_version
from redraft.resp.encoder import encode
from redraft.resp.parser import AUTH_COMMANDS, Limits, RequestParser
from redraft.resp.reply import OK, Map, Status
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import ByteSocket, Listener, refusal_of, send_and_close
from redraft.server.net.stream import Stream, do_handshake
from redraft.server.net.tls import TlsSocket

log = logging.getLogger("redraft.cluster")

AWAITING_CLUSTER = "CLUSTERDOWN this node is waiting for redraft cluster create to assign it to a cluster"
PONG = Status(b"PONG")
_READ: dict[bytes, Callable[[list[bytes]], Invitation | JoinInvitation]] = {
    b"REDRAFT FOUND": read_invitation,
    b"REDRAFT INVITE": parse_join_invitation,
}
_JOIN = [b"REDRAFT", b"JOIN", b"", b"", b""]
"""The call that a user must be allowed to make in order to assign a node to a cluster."""


class _Answer(NamedTuple):
    reply: object
    closes: bool = False


async def wait_for_invitation(
    settings: Settings, listeners: Sequence[Listener], certificates: Certificates
) -> Invitation | JoinInvitation:
    """Serve clients until one requests a bootstrap or a join. The listeners stay open."""
    log.info("waiting for redraft cluster create to assign this node to a cluster")
    waiting = _StubServer(settings, certificates)
    async with trio.open_nursery() as nursery:
        for listener in listeners:
            nursery.start_soon(waiting.accept, nursery, listener)
        await waiting.invited.wait()
        nursery.cancel_scope.cancel()
    assert waiting.invitation is not None
    return waiting.invitation


class _Login:
    """A connection's user, among those of the configuration. A failed attempt changes nothing."""

    def __init__(self, users: UserDirectory, *keys: bytes) -> None:
        self._users = users
        self._keys = keys
        self._nonce = b""
        self.user = None if users.requires_auth else users.default

    def handle(self, argv: list[bytes]) -> object:
        """Check any credentials in a call. Returns the reply to REDRAFT LOGIN, and None for other commands."""
        words = [word.upper() for word in argv]
        if tuple(words) == LOGIN:
            self._nonce = secrets.token_hex(NONCE_BYTES).encode()
            return self._nonce
        if tuple(words[:-1]) == LOGIN:
            nonce, self._nonce = self._nonce, b""
            if not any(is_valid_login(key, nonce, argv[-1]) for key in self._keys):
                return CommandError(errors.WRONG_PASS)
            self.user = NODE_USER
            return OK
        if words[0] in AUTH_COMMANDS and b"AUTH" in words[:-1]:
            *_, name, password = [DEFAULT_USER, *argv[words.index(b"AUTH") + 1 :][:2]]
            self.user = self._users.authenticate(name, password) or self.user
        return None


class _StubServer:
    """Serves clients until the node is assigned to a cluster."""

    def __init__(self, settings: Settings, certificates: Certificates) -> None:
        self._settings = settings
        self._certificates = certificates
        self._clients = 0
        self._users = UserDirectory(settings)
        self._users.replace_all(UserDefinitions(settings, TABLE, UserTable(), AccessStore()).effective({}).values())
        self.invitation: Invitation | JoinInvitation | None = None
        self.invited = trio.Event()

    async def accept(self, nursery: trio.Nursery, listener: Listener) -> None:
        """Accept the clients of one listener."""
        while True:
            await trio.lowlevel.wait_readable(listener.socket.fileno())
            try:
                sock, peer = listener.socket.accept()
            except OSError:
                await trio.sleep(0.1)
                continue
            sock.setblocking(False)
            refusal = refusal_of(self._settings, self._clients, listener, peer, requires_auth=self._users.requires_auth)
            if refusal is not None:
                send_and_close(sock, b"" if listener.tls else refusal)
            else:
                nursery.start_soon(self._serve, sock, listener)

    async def _serve(self, sock: socket.socket, listener: Listener) -> None:
        """Serve one client until it disconnects."""
        self._clients += 1
        transport: ByteSocket = sock
        try:
            if listener.tls:
                transport = over_tls = TlsSocket(sock, self._certificates.server, server_side=True)
                await do_handshake(over_tls)
            async with Stream(transport) as stream:
                await self._answer(stream, is_shared=listener.shared)
        except OSError as error:
            log.debug("client disconnected: %s", error)
        finally:
            transport.close()
            self._clients -= 1

    async def _answer(self, stream: Stream, *, is_shared: bool) -> None:
        parser = RequestParser(Limits(max_bulk_bytes=1 << 20, query_buffer_limit=1 << 21))
        login, protocol = _Login(self._users, self._settings.peer_key, self._settings.cluster_secret_accepted), 2
        while data := await stream.receive_some():
            for argv in parser.feed(data):
                if (reply := login.handle(argv)) is not None:
                    answer = _Answer(reply)
                else:
                    if argv[0].upper() == b"HELLO" and login.user and argv[1:2] in ([b"2"], [b"3"]):
                        protocol = int(argv[1])
                    answer = self._reply(argv, login.user, protocol=protocol, is_shared=is_shared)
                await stream.send_all(encode(answer.reply, protocol))
                if self.invitation is not None:
                    self.invited.set()
                if answer.closes:
                    return
            if parser.error is not None:
                return

    def _reply(self, argv: list[bytes], user: User | None, *, protocol: int, is_shared: bool) -> _Answer:
        name = argv[0].upper()
        if name == b"QUIT":
            return _Answer(OK, closes=True)
        if user is None:
            return _Answer(CommandError(errors.WRONG_PASS if name == b"AUTH" else errors.NO_AUTH))
        if name == b"AUTH":
            return _Answer(OK)
        if name == b"HELLO":
            version = str(reported_version(self._settings.redis_version, FIRST))
            return _Answer(Map([(b"server", b"redis"), (b"version", version.encode()), (b"proto", protocol)]))
        if name == b"PING":
            return _Answer(argv[1] if len(argv) > 1 else PONG)
        read = _READ.get(b" ".join(argv[:2]).upper())
        if read is not None and user.permissions.check(TABLE.lookup(_JOIN), _JOIN):
            return _Answer(CommandError("NOPERM this user has no permissions to run the 'redraft|join' command"))
        if read is not None and is_shared:  # Only the process that accepted this connection would join.
            port = self._settings.shared_port
            advice = f"name each process by its own port: {port + 1}, {port + 2} and so on"
            return _Answer(CommandError(f"{SHARED_PORT} several processes share port {port}; {advice}"))
        if read is not None and self.invitation is None:
            try:
                self.invitation = read(argv)
            except CommandError as error:
                return _Answer(error.as_reply())
            return _Answer(OK, closes=True)
        return _Answer(CommandError(AWAITING_CLUSTER))
