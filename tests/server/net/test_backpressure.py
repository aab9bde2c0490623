"""A pipeline waits for a client that reads slowly, but not for one that does not read."""

from __future__ import annotations

from unittest import mock

from redraft.node.sessions.time_slices import TIME_SLICE_NS
from redraft.server.net.backpressure import STALL_NS
from redraft.server.net.connection import Connection
from redraft.server.net.writer import Writer
from support.world import World

VALUE_BYTES = 500_000
REPLY_BYTES = len(b"$500000\r\n\r\n") + VALUE_BYTES


class Pipeline:
    """GETs for a client whose socket is full, at a node that allows 16 MB of unread replies."""

    def __init__(self, count: int) -> None:
        self.world, self.close, socket = World(memory_capacity=64 << 20), mock.Mock(), mock.Mock()
        client = self.world.connect()
        assert client("SET", "k", bytes(VALUE_BYTES)) == b"OK"
        self.world.clock.look_ns = TIME_SLICE_NS // 4
        self.writer = Writer(self.world.node, mock.Mock(), self.close, lambda: None)
        socket.send, socket.sendmsg = lambda _: 0, lambda _: REPLY_BYTES
        client.session.transport = self.connection = Connection(socket, client.session)
        self.world.node.receive(client.session, b"GET k\r\nGETRANGE k 0 -1\r\n" * (count // 2))

    def run(self) -> None:
        """Run ticks until the node is idle."""
        node = self.world.node
        self.writer.backpressure.release_stalled()
        self.writer.send_all()
        while node.scheduler.begin:
            node.begin_tick()
            self.writer.send_all()
        node.clients.slices.check()


def test_a_slow_reader_gets_more_replies_than_may_be_unread() -> None:
    pipeline = Pipeline(60)
    for _ in range(60):
        pipeline.run()
        assert REPLY_BYTES <= pipeline.connection.unsent_bytes < 8 << 20
        pipeline.writer.on_writable(pipeline.connection)
        pipeline.world.clock.ns += STALL_NS // 20
    assert (pipeline.connection.unsent_bytes, pipeline.close.called) == (0, False)


def test_a_pipeline_resumes_if_its_client_does_not_read() -> None:
    pipeline = Pipeline(24)
    pipeline.run()
    assert pipeline.connection.unsent_bytes < 8 << 20
    pipeline.world.clock.ns += STALL_NS
    pipeline.run()
    assert pipeline.connection.unsent_bytes == 24 * REPLY_BYTES
