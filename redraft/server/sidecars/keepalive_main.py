"""The keepalive sidecar (see `node.transport.keepalive`): `python -IS keepalive_main.py FD PATHS`.

It is a process rather than a thread because one C call in the node can hold the GIL for seconds. It reads the node's
progress from shared memory (descriptor FD). Its configuration (`Orders`) and any updates arrive on standard input,
which keeps secrets off the command line.

It dials each peer, over TLS if configured, and performs the normal handshake. It then sends keepalives while the node
is stalled, and otherwise one per second to test the connection. Each peer has a blocking thread; the threads mostly
sleep and never wait for each other.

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
    from redraft.node.transport.keepalive import Board
    from redraft.server.sidecars.keepalive_ipc import Orders

FIRST_PAUSE_SECONDS = 0.05
LAST_PAUSE_SECONDS = 1.0
GREETING_SECONDS = 5.0
QUIET_NS = 1_000_000_000
"""Keepalive interval while there is no stall to report."""
LEAST_INTERVAL_SECONDS = 0.005
RECEIVE_BYTES = 4096
LENGTH = struct.Struct("<I")


class Beat:
    """A thread that sends keepalives to one peer with a fixed configuration."""

    def __init__(self, orders: Orders, board: Board, peer: NodeId, address: str) -> None:
        self._orders = orders
        self._board = board
        self._peer = peer
        self._address = address
        self._over = threading.Event()
        threading.Thread(target=self._run, name=f"keepalive to {peer}", daemon=True).start()

    def end(self) -> None:
        """Stop the thread after a configuration change."""
        self._over.set()

    def _run(self) -> None:
        from redraft.errors import RedraftError

        pause = FIRST_PAUSE_SECONDS
        while not self._over.is_set():
            try:
                with self._dial() as sock:
                    pause = FIRST_PAUSE_SECONDS
                    self._beat(sock)
            except (OSError, RedraftError):
                # The node's own link hits the same error and logs it.
                self._over.wait(pause)
                pause = min(2 * pause, LAST_PAUSE_SECONDS)

    def _dial(self) -> socket.socket:
        """Connect and perform the peer handshake. Raises OSError, RedraftError."""
        from redraft.common.addresses import split_address
        from redraft.node.peers.dialer import Call
        from redraft.node.transport.handshake import NONCE_BYTES
        from redraft.resp.client import ErrorReply

        sock = socket.create_connection(split_address(self._address), timeout=GREETING_SECONDS)
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            context = self._orders.tls_context()
            if context is not None:
                sock = context.wrap_socket(sock)
            call = Call(self._orders, self._peer, b"PULSE", os.urandom(NONCE_BYTES))
            reply = ask(sock, call.greeting())
            if isinstance(reply, ErrorReply):
                reply = ask(sock, call.on_refused(str(reply)))
            reply = ask(sock, call.on_answered(reply))
            if isinstance(reply, ErrorReply):
                call.on_refused(str(reply))
        except BaseException:
            sock.close()
            raise
        return sock

    def _beat(self, sock: socket.socket) -> None:
        """Send keepalives until stopped. Raises OSError."""
        from redraft.common.clock import SystemClock
        from redraft.node.transport.framing import framed
        from redraft.node.transport.keepalive import encode_pulse

        now_ns, board = SystemClock.monotonic_ns, self._board
        last_ns = 0
        while not self._over.wait(max(LEAST_INTERVAL_SECONDS, board.pause_ms(now_ns()) / 1000)):
            pulse = board.pulse_for(self._peer, now_ns())
            if pulse.excuses or now_ns() - last_ns >= QUIET_NS:
                last_ns = now_ns()
                sock.sendall(framed(encode_pulse(pulse)))


def ask(sock: socket.socket, words: list[bytes]) -> object:
    """Send a command and read the reply, which may be an error. Raises OSError, GreetingError."""
    from redraft.node.transport.handshake import GreetingError
    from redraft.resp.client import NOTHING, BadReplyError, ReplyReader
    from redraft.shard.entry import pack

    sock.sendall(pack(tuple(words)))
    reader = ReplyReader()
    try:
        while (reply := reader.next()) is NOTHING:
            data = sock.recv(RECEIVE_BYTES)
            if not data:
                raise GreetingError("the peer closed the connection")
            reader.feed(data)
    except BadReplyError as error:
        raise GreetingError("the peer's reply is not valid RESP") from error
    return reply


def follow(orders: BinaryIO, board: Board) -> None:
    """Apply configuration updates until the pipe closes."""
    from redraft.server.sidecars.keepalive_ipc import decode_orders

    beats: dict[tuple[NodeId, str], Beat] = {}
    common: Orders | None = None
    while len(head := orders.read(LENGTH.size)) == LENGTH.size:
        told = decode_orders(orders.read(LENGTH.unpack(head)[0]))
        if told.but_for_peers() != common:
            wanted, common = set(), told.but_for_peers()
        else:
            wanted = set(told.peers.items())
        for over in beats.keys() - wanted:
            beats.pop(over).end()
        for peer, address in told.peers.items() - beats.keys():
            beats[peer, address] = Beat(told, board, peer, address)


def main(argv: list[str]) -> None:
    """Run the process."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    # Import this copy of redraft rather than an installed one. The node's import paths go after the standard library.
    sys.path.insert(0, os.path.abspath(os.path.join(__file__, "..", "..", "..", "..")))
    import redraft  # noqa: F401 - from now on its modules are found beside it

    sys.path[:1] = []
    sys.path += [path for path in argv[2].split(os.pathsep) if path not in sys.path]
    from redraft.node.transport.keepalive import WORDS, Board

    words = memoryview(mmap.mmap(int(argv[1]), 8 * WORDS, access=mmap.ACCESS_READ)).cast("q")
    follow(sys.stdin.buffer, Board(words))
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv)
