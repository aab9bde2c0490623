"""The keepalive sidecar (see `node.transport.keepalive`): `python -IS keepalive_main.py FD PATHS`.

It is a process rather than a thread because one C call in the node can hold the GIL for seconds. It reads the node's
progress from shared memory (descriptor FD). Its configuration (`KeepaliveConfig`) and any updates arrive on standard
input, which keeps secrets off the command line.

It dials each peer, over TLS if configured, and performs the normal handshake. It then sends keepalives while the node
is stalled, and otherwise one per second to test the connection. Each peer has a blocking thread; the threads mostly
sleep and never wait for each other. They report no stall while the node is stopped by a signal or a debugger: it is not
working towards a reply, so its peers should replace it.

The process ignores stop signals, which are meant for the parent. It exits when standard input closes, however the
parent ends. See `node.transport.liveness` for the receiving end.
"""

from __future__ import annotations

import mmap
import os
import signal
import socket
import struct
import sys
import threading
from typing import TYPE_CHECKING, BinaryIO

if TYPE_CHECKING:
    from redraft.ids import NodeId
    from redraft.node.transport.keepalive import SharedStatus
    from redraft.server.sidecars.keepalive_ipc import KeepaliveConfig

MIN_BACKOFF_SECONDS = 0.05
MAX_BACKOFF_SECONDS = 1.0
HANDSHAKE_TIMEOUT_SECONDS = 5.0
UNACKNOWLEDGED_MS = 5000
"""The connection is dialed again after this long without an acknowledgement: the peer may have a new address."""
IDLE_INTERVAL_NS = 1_000_000_000
"""Keepalive interval while there is no stall to report."""
MIN_INTERVAL_SECONDS = 0.005
RECEIVE_BYTES = 4096
LENGTH = struct.Struct("<I")


class KeepaliveSender:
    """A thread that sends keepalives to one peer with a fixed configuration."""

    def __init__(
        self, config: KeepaliveConfig, shared_status: SharedStatus, peer: NodeId, dialed: NodeId, address: str
    ) -> None:
        """`dialed` is the node at `address`: the peer or its relay."""
        self._config = config
        self._shared_status = shared_status
        self._peer = peer
        self._dialed = dialed
        self._address = address
        self._stopped = threading.Event()
        threading.Thread(target=self._run, name=f"keepalive to {peer}", daemon=True).start()

    def end(self) -> None:
        """Stop the thread after a configuration change."""
        self._stopped.set()

    def _run(self) -> None:
        from redraft.errors import RedraftError

        pause = MIN_BACKOFF_SECONDS
        while not self._stopped.is_set():
            try:
                with self._dial() as sock:
                    pause = MIN_BACKOFF_SECONDS
                    self._send_loop(sock)
            except OSError, RedraftError:
                # The node's own link hits the same error and logs it.
                self._stopped.wait(pause)
                pause = min(2 * pause, MAX_BACKOFF_SECONDS)

    def _dial(self) -> socket.socket:
        """Connect and perform the peer handshake. Raises OSError, RedraftError."""
        from redraft.common.addresses import split_address
        from redraft.node.transport.handshake import relay_purpose

        sock = socket.create_connection(split_address(self._address), timeout=HANDSHAKE_TIMEOUT_SECONDS)
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
            context = self._config.tls_context()
            if context is not None:
                sock = context.wrap_socket(sock)
            if self._dialed != self._peer:
                self._authenticate(sock, self._dialed, relay_purpose(self._peer))
            self._authenticate(sock, self._peer, b"PULSE")
        except BaseException:
            sock.close()
            raise
        return sock

    def _authenticate(self, sock: socket.socket, peer: NodeId, purpose: bytes) -> None:
        from redraft.node.peers.dialer import OutboundHandshake
        from redraft.node.transport.handshake import NONCE_BYTES
        from redraft.resp.client import ErrorReply

        call = OutboundHandshake(self._config, peer, purpose, os.urandom(NONCE_BYTES))
        reply = ask(sock, call.hello_command())
        if isinstance(reply, ErrorReply):
            reply = ask(sock, call.on_refused(str(reply)))
        reply = ask(sock, call.on_answered(reply))
        if isinstance(reply, ErrorReply):
            call.on_refused(str(reply))

    def _send_loop(self, sock: socket.socket) -> None:
        """Send keepalives until stopped. Raises OSError."""
        from redraft.common.clock import SystemClock
        from redraft.node.transport.framing import framed
        from redraft.node.transport.keepalive import encode_keepalive

        now_ns, shared_status = SystemClock.monotonic_ns, self._shared_status
        last_ns = 0
        while not self._stopped.wait(max(MIN_INTERVAL_SECONDS, shared_status.pause_ms(now_ns()) / 1000)):
            message = shared_status.keepalive_for(self._peer, now_ns())
            if message.explains_silence and is_stopped(os.getppid()):
                continue
            if message.explains_silence or now_ns() - last_ns >= IDLE_INTERVAL_NS:
                last_ns = now_ns()
                sock.sendall(framed(encode_keepalive(message)))


def is_stopped(pid: int) -> bool:
    """Whether a signal or a tracer has stopped a process's main thread. False if /proc does not show it."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            # The state follows the name, which may contain parentheses.
            return file.read().rpartition(b") ")[2].startswith((b"T", b"t"))
    except OSError:
        return False


def ask(sock: socket.socket, words: list[bytes]) -> object:
    """Send a command and read the reply, which may be an error. Raises OSError, HandshakeError."""
    from redraft.node.transport.handshake import HandshakeError
    from redraft.resp.client import NOTHING, BadReplyError, ReplyReader
    from redraft.shard.entry import pack

    sock.sendall(pack(tuple(words)))
    reader = ReplyReader()
    try:
        while (reply := reader.next()) is NOTHING:
            data = sock.recv(RECEIVE_BYTES)
            if not data:
                raise HandshakeError("the peer closed the connection")
            reader.feed(data)
    except BadReplyError as error:
        raise HandshakeError("the peer's reply is not valid RESP") from error
    return reply


def follow(config: BinaryIO, shared_status: SharedStatus) -> None:
    """Apply configuration updates until the pipe closes."""
    from redraft.server.sidecars.keepalive_ipc import decode_config

    senders: dict[tuple[NodeId, NodeId, str], KeepaliveSender] = {}
    common: KeepaliveConfig | None = None
    while len(head := config.read(LENGTH.size)) == LENGTH.size:
        update = decode_config(config.read(LENGTH.unpack(head)[0]))
        if update.without_peers() != common:
            wanted, common = set(), update.without_peers()
        else:
            wanted = update.routes()
        for over in senders.keys() - wanted:
            senders.pop(over).end()
        for route in update.routes() - senders.keys():
            senders[route] = KeepaliveSender(update, shared_status, *route)


def main(argv: list[str]) -> None:
    """Run the process."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    # Import this copy of redraft rather than an installed one. The node's import paths go after the standard library.
    sys.path.insert(0, os.path.abspath(os.path.join(__file__, "..", "..", "..", "..")))
    import redraft  # noqa: F401 - from now on its modules are found beside it

    sys.path[:1] = []
    sys.path += [path for path in argv[2].split(os.pathsep) if path not in sys.path]
    from redraft.node.transport.keepalive import WORDS, SharedStatus

    follow(sys.stdin.buffer, SharedStatus(memoryview(mmap.mmap(int(argv[1]), 8 * WORDS, access=mmap.ACCESS_READ))))
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv)
