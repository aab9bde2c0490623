"""The reactor: all client sockets on one epoll, drained by one trio task, a tick at each wake-up.

Theory. A trio task for each connection costs 30 µs a request; one task that drains every ready
socket costs a third of it, and gathers the writes of all clients into one log entry and one fsync. So sockets are
registered with an epoll of our own, and trio waits for the epoll's descriptor. A wake-up runs ticks as long as sockets
stay ready, or are again within a moment: the way through trio's scheduler takes longer than a client that was answered
needs to send its next command. At least every `SCHEDULE_NS` that way is taken, so that other tasks get their turn;
more often while one of them has work under way (`share_with`).

Persistence. An fsync of a fast disk (some hundred µs) is awaited inline, because a thread that comes back from its
fsync must wait for the GIL; on a slow disk it runs in the persister thread, ticks go on, and writes gather
meanwhile. Which of the two is measured all the time (`Persistence`).

Invariants: nothing here blocks but an inline fsync that was measured to be short; a session is closed exactly once.

What this leaves out: who is let in (`acceptor`), how replies are written (`writer`) and frames to other nodes
(`link_sockets`), what bytes mean (the node).

The file is long because all steps of a tick share its time, and the same sockets.
"""

from __future__ import annotations

import logging
import os
import select
import ssl
import time
from collections.abc import Awaitable, Callable

import trio

from redraft.ids import NodeId
from redraft.node.base.jobs import Job
from redraft.node.clients.session import Session
from redraft.node.forwarding.busy_responder import BusyResponder
from redraft.node.node import Node
from redraft.node.peers.inbound import IncomingLink
from redraft.node.shards.context import Side
from redraft.server.net.acceptor import Acceptor
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import AGAIN, RECEIVE_BYTES, Connection, Listener
from redraft.server.net.peer_sockets import LinkSockets
from redraft.server.net.writer import Writer
from redraft.server.store.log_writer import Persistence

log = logging.getLogger("redraft.server")

RECEIVE_LARGE_BYTES = 1024 * 1024
"""The size of a read after one that filled the smaller buffer: a large value is on its way."""
EVENTS_A_TICK = 1024
SCHEDULE_NS = 20_000_000
"""The longest that ticks go on without a turn for trio's other tasks. A turn of theirs costs about as much as a tick,
even when they have nothing to do."""
SHARED_NS = 5_000_000
"""As `SCHEDULE_NS`, while another task has work under way, such as a snapshot that gets on by a chunk a turn."""
LINK_READS = 16
"""Reads of each link, of `RECEIVE_LARGE_BYTES`, before Raft's clock ticks."""
MOST_BACKLOG = 1000
"""A client with more commands waiting than this is not read until some are done."""
LAST_POLL_SECONDS = 0.001
"""How often a server that stops looks whether its last fsync has ended, and whether sockets take more."""
LAST_WORD_SECONDS = 1
"""How long a server that stops goes on sending replies that sockets have not taken yet."""
GATHER_NS = 2_500_000
"""How long a tick with writes goes on looking for ready sockets before its fsync, as long as there are any. Fifty
pipelines take more than a millisecond to read, and those that are left out cost an fsync of their own."""
EXPECT_NS = 3_000_000
"""As `GATHER_NS`, where the writes go to other nodes, and the clients that were just answered may send more.
(PostgreSQL's commit_delay is the same bet.)"""
NEXT_SECONDS = 0.001
"""How long to wait here for the next socket that is ready, before trio does. (The least that an epoll can wait.)"""
EXCHANGE_SECONDS = 0.003
"""As `NEXT_SECONDS`, while entries go to and from other nodes in close succession. A node of a busy cluster is idle
for that long within each exchange, and all nodes would wait while it goes through trio."""
LARGE_CHUNK_BYTES = 2048
"""After a read of this much the time is looked at: there may be thousands of commands in it."""
INPUT_NS = 20_000_000
"""A tick that has run for so long reads no more from clients once one of them has sent much; it still reads what other
nodes send."""
LONG_TICK_NS = 1_000_000
"""A longer tick is reported to LATENCY, whose threshold is in whole milliseconds."""

_WRITABLE = select.EPOLLOUT
_INPUT = select.EPOLLIN | select.EPOLLRDHUP
_READABLE = select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR | select.EPOLLRDHUP


class Reactor:
    """Sockets of one node."""

    def __init__(
        self,
        node: Node,
        persistence: Persistence,
        listeners: list[Listener],
        certificates: Certificates | None = None,
    ) -> None:
        """`certificates` are needed where one of the listeners is for TLS."""
        self._node = node
        self.certificates = certificates
        self._persistence = persistence
        self._epoll = select.epoll()
        self._connections: dict[int, Connection] = {}
        self.acceptor = Acceptor(node, self._epoll, self._connections, listeners, certificates)
        self.links = LinkSockets(node, self._epoll, self.wake)
        self.writer = Writer(node, self._epoll, self.close, self.wake)
        node.busy.look = self._serve_while_busy
        self._busy_responder = BusyResponder(node.busy, node.peers, node.desk, node.table, node.clock_word)
        self._intercepted: set[Session] = set()
        """Peer sessions that were read during a script, and may have deferred frames."""
        self._paused: set[Connection] = set()
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._epoll.register(self._wake_fd, select.EPOLLIN)
        self._persisting = False
        self._has_started = False
        """Whether the last tick has given another task something to do that a client may wait for."""
        self._sharing = 0
        """How many other tasks have work under way."""
        self._persisted_ns = 0
        """When entries were last made durable."""
        self._exchanges_until_ns = 0
        """Until when the next entries, or their acknowledgements, are expected."""
        self._input_ends_ns = 0
        """When the present tick reads no more from clients."""
        self.stopping = False
        node.stopping.on_last_input = self._hear_no_more
        self.on_job: Callable[[Job], None] = lambda job: None
        """Starts a background job of the node."""
        self.on_wanting_snapshot: Callable[[Side, NodeId], None] = lambda side, peer: None
        """Begins to send a snapshot of a side's shard to a node."""
        self._pauses: list[tuple[int, trio.Event]] = []
        """Until when each of the other tasks pauses, and what ends that."""

    def wake(self) -> None:
        """Have a tick run soon; from any thread."""
        os.eventfd_write(self._wake_fd, 1)

    async def pause(self, seconds: float) -> None:
        """Wait for `seconds`, and then until Raft's clock wakes the node. Tasks that poll use this so as not to wake an
        idle node."""
        over = trio.Event()
        self._pauses.append((time.monotonic_ns() + int(seconds * 1e9), over))
        await over.wait()

    def share_with(self, task: Callable[[], Awaitable[None]]) -> Callable[[], Awaitable[None]]:
        """Keep turns short from now until a task has ended. Returns what to start in its place."""
        self._sharing += 1

        async def run() -> None:
            try:
                await task()
            finally:
                self._sharing -= 1

        return run

    async def run(self) -> None:
        """Run ticks until `stopping`. Raises StorageError when the disk refuses."""
        try:
            while not self.stopping:
                is_exchanging = not self._has_started and time.monotonic_ns() < self._exchanges_until_ns
                await (trio.lowlevel.checkpoint() if is_exchanging else self._wait())
                began_ns = time.monotonic_ns()
                events = self._next_events() if is_exchanging else self._epoll.poll(0, EVENTS_A_TICK)
                while events is not None:
                    self.tick(events)
                    turn_ns = SHARED_NS if self._sharing else SCHEDULE_NS
                    goes_on = not self.stopping and time.monotonic_ns() - began_ns < turn_ns
                    events = self._next_events() if goes_on else None
            await self._answer_all()
        finally:
            self._close_all()

    def _next_events(self) -> list[tuple[int, int]] | None:
        """What another tick should look at now, maybe nothing; None when it is other tasks' turn."""
        if self._has_work():
            return self._epoll.poll(0, EVENTS_A_TICK)
        seconds = EXCHANGE_SECONDS if time.monotonic_ns() < self._exchanges_until_ns else NEXT_SECONDS
        return self._epoll.poll(0 if self._has_started else seconds, EVENTS_A_TICK) or None

    def _has_work(self) -> bool:
        """Whether the next tick should follow without any input."""
        return self._node.has_rest() if self._persisting else self._node.wants_tick()

    async def _answer_all(self) -> None:
        """Apply and answer what came in before the end, and see that the answers leave."""
        while self._persisting or self._node.has_writes():
            while self._persisting and not self._persistence.finished():
                await trio.sleep(LAST_POLL_SECONDS)
            self._persist()
            for side in self._node.sides:
                side.shard.tries_no_more = False  # no other client waits for a turn any more
        self._send()
        with trio.move_on_after(LAST_WORD_SECONDS):
            while unsent := [each for each in self._connections.values() if each.unsent]:
                for connection in unsent:
                    self.writer.go_on(connection)
                await trio.sleep(LAST_POLL_SECONDS)

    async def _wait(self) -> None:
        node = self._node
        if self._has_work():
            await trio.lowlevel.checkpoint()
            return
        deadline_ns = node.raft_clock.next_ns
        if (timer_ns := node.desk.timers.next_ns()) is not None:
            deadline_ns = min(deadline_ns, timer_ns)
        with trio.move_on_after(max(0.0, (deadline_ns - node.clock.monotonic_ns()) / 1e9)):
            await trio.lowlevel.wait_readable(self._epoll.fileno())

    def tick(self, events: list[tuple[int, int]]) -> None:
        """One tick: read, route, propose, persist, apply, reply."""
        node = self._node
        started_ns = time.monotonic_ns()
        self._input_ends_ns = started_ns + INPUT_NS
        node.begin_tick()
        self.acceptor.handshakes.seen = 0
        self._serve(events)
        if node.clock.monotonic_ns() >= node.raft_clock.next_ns:
            self._read_links()
            node.raft_clock.tick()
            self._end_pauses(started_ns)
        # What came in meanwhile may share the entry and the fsync of what came in first.
        while node.has_writes() and not self._persisting:
            if node.switch is not None and True in [side.shard.batch.is_urgent for side in node.visited]:
                break
            expects = not node.pools.has_writes and True in [side.shard.expects_more() for side in node.visited]
            if time.monotonic_ns() - started_ns >= (EXPECT_NS if expects else GATHER_NS):
                break
            more = self._epoll.poll(NEXT_SECONDS if expects else 0, EVENTS_A_TICK)
            if not more:
                break
            self._serve(more)
        self._persist()
        self._send()
        node.end_tick(idle=not events)
        if node.desk.outgoing:
            self._send()
        node.liveness.on_progress()
        self._apply_back_pressure()
        self._has_started = False
        while (job := node.jobs.take()) is not None:
            self.on_job(job)
            self._has_started = True
        for side in node.visited:
            while side.wanting_snapshot:
                self.on_wanting_snapshot(side, side.wanting_snapshot.pop())
        if node.shutdown_requested is not None and node.stopping.may_stop():
            self.stopping = True
        node.raft_clock.sleep()
        took_ns = time.monotonic_ns() - started_ns
        node.statistics.tick_took(took_ns // 1000)
        if took_ns > LONG_TICK_NS:
            node.observer.took("tick", took_ns)

    def _end_pauses(self, now_ns: int) -> None:
        pauses, self._pauses = self._pauses, []
        for until_ns, over in pauses:
            if until_ns <= now_ns:
                over.set()
            else:
                self._pauses.append((until_ns, over))

    def _send(self) -> None:
        """Send what is ready: to other nodes, for whose clients some of it is, and to clients."""
        self.links.send_frames()
        self.writer.send_all()

    def _serve(self, events: list[tuple[int, int]]) -> None:
        """Accept, read and write what is ready."""
        statistics = self._node.statistics
        statistics.reads += len(events)
        self._node.input.expect(len(events))
        connections = self._connections
        receive = self._node.receive
        late = False
        received = 0
        for fd, event in events:
            connection = connections.get(fd)
            if connection is None:
                self._other_event(fd, event)
                continue
            if late and connection.session.link is None:
                continue
            if event & _READABLE:
                try:
                    data = connection.recv(connection.receive_bytes)
                except OSError as error:
                    if error.errno not in AGAIN:
                        self.close(connection)
                    continue
                if not data:
                    self._end_of_input(connection)
                    continue
                size = len(data)
                received += size
                if size >= RECEIVE_BYTES or connection.receive_bytes != RECEIVE_BYTES:
                    self._adapt(connection, size)
                session = connection.session
                receive(session, data)
                if size >= LARGE_CHUNK_BYTES and session.link is None:
                    late = time.monotonic_ns() >= self._input_ends_ns
                if (session.backlog or session.unread) and self._is_behind(session):
                    self._stop_reading(connection)
            if event & _WRITABLE and not connection.session.closed:
                self.writer.go_on(connection)
        statistics.input_bytes += received

    def _serve_while_busy(self) -> None:
        """Within a tick: a script takes long. Send what is ready, and answer the clients that can be answered now."""
        busy, desk = self._node.busy, self._node.desk
        for fd, _ in self._epoll.poll(0, EVENTS_A_TICK):
            connection = self._connections.get(fd) or self.acceptor.look_at(fd)
            if connection is None or not busy.may_read(connection.session):
                if connection is not None and isinstance(connection.session.link, IncomingLink):
                    self._intercept(connection, connection.session.link)
                continue
            try:
                data = connection.recv(RECEIVE_BYTES)
            except OSError as error:
                if error.errno not in AGAIN:
                    self.close(connection)
                continue
            if data:
                self._node.busy_input.receive(connection.session, data)
            else:
                self.close(connection)
        self.links.send_while_busy(self._busy_responder.take_frames())
        desk.send_within_tick(self.writer.send_all)

    def _intercept(self, connection: Connection, link: IncomingLink) -> None:
        """Read a peer's link during a script. If the link has ended, a later tick closes it."""
        try:
            data = connection.recv(RECEIVE_LARGE_BYTES)
        except OSError:
            return
        self._busy_responder.receive(link, data)
        self._intercepted.add(connection.session)
        self.wake()

    # Reading.

    def _other_event(self, fd: int, event: int) -> None:
        if fd == self._wake_fd:
            os.eventfd_read(fd)
            while self._intercepted:
                self._node.receive(self._intercepted.pop(), b"")
        elif fd in self.links:
            self.links.look_at(fd, event)
        elif (connection := self.acceptor.look_at(fd)) is not None:
            self._serve([(connection.fd, select.EPOLLIN)])

    def _adapt(self, connection: Connection, size: int) -> None:
        """Choose how much to ask for next: more after a read that filled its buffer."""
        if size == connection.receive_bytes:
            connection.receive_bytes = RECEIVE_LARGE_BYTES
        elif size < RECEIVE_BYTES:
            connection.receive_bytes = RECEIVE_BYTES

    def _end_of_input(self, connection: Connection) -> None:
        """A client sends no more. One that is owed replies gets them first (`printf 'INCR n\\r\\n' | nc` does so)."""
        if not connection.ended:
            self._node.desk.end_wait(connection.session)
            connection.ended = True
            if not self.writer.is_done(connection):
                self.writer.watch(connection, connection.watching & ~_INPUT)
                return
        self.close(connection)

    def _hear_no_more(self) -> None:
        """The node stops: its clients get what they are owed, and what they send from now on is not read."""
        self.acceptor.listen([])
        for connection in list(self._connections.values()):
            if connection.session.link is None and not connection.ended:
                self._end_of_input(connection)

    # Persisting.

    def _persist(self) -> None:
        node = self._node
        if self._persisting:
            if not self._persistence.finished():
                node.speak()
                return
            self._persisting = False
            node.on_persisted(self._persistence.take())
        # In the thread an fsync takes long: what is committed is not kept waiting for it.
        while persists := node.drive_raft(entries_first=not self._persistence.threaded):
            # Entries leave while this node's own fsync runs, and so do answers to those who have only read.
            self._send()
            if not self._persistence.write(persists, self.wake, patient=not node.sides[0].serves):
                self._persisting = True
                return
            node.on_persisted(persists)
            before_ns, self._persisted_ns = self._persisted_ns, time.monotonic_ns()
            if self._persisted_ns - before_ns < SCHEDULE_NS and node.peers.has_links():
                self._exchanges_until_ns = self._persisted_ns + int(EXCHANGE_SECONDS * 1e9)
            if not node.sides[0].serves:
                # The leader waits for the acknowledgement.
                self.links.send_frames()

    # Other nodes.

    def _read_links(self) -> None:
        """Read what other nodes have sent: whoever was held up must not take them for silent."""
        for session in self._node.inbound.linked_sessions():
            connection = session.transport
            for _ in range(LINK_READS):
                if connection is None or session.closed or not self._read_link(connection):
                    break

    def _read_link(self, connection: Connection) -> bool:
        """Read a link once; whether there may be more. Its end is left to the event that tells of it."""
        try:
            data = connection.recv(RECEIVE_LARGE_BYTES)
        except OSError:
            return False
        if data:
            self._node.receive(connection.session, data)
        return bool(data)

    def peer_context(self) -> ssl.SSLContext | None:
        """What other nodes are dialled with; None without TLS."""
        return None if self.certificates is None else self.certificates.peer

    # Back-pressure, idle clients, closing.

    def _apply_back_pressure(self) -> None:
        """Do not read clients while too much is proposed and not committed, nor one that has sent too much that must
        wait (it is blocked, has had its turn, or CLIENT PAUSE is in force). Other nodes are always read: what they send
        is what ends the congestion."""
        if self._node.congested():
            for connection in self._connections.values():
                if connection.session.link is None:
                    self._stop_reading(connection)
        elif self._paused:
            for connection in list(self._paused):
                is_behind = self._is_behind(connection.session)
                if not is_behind:
                    self._paused.remove(connection)
                if not connection.ended:
                    # Notice if a client that is behind hangs up: blocked, it would take an element that others need.
                    events = select.EPOLLRDHUP if is_behind else select.EPOLLIN
                    self.writer.watch(connection, connection.watching & ~_INPUT | events)

    @staticmethod
    def _is_behind(session: Session) -> bool:
        """Whether a client has sent so much that is not looked at yet that no more is read."""
        return bool(session.unread) or len(session.backlog) > MOST_BACKLOG

    def _stop_reading(self, connection: Connection) -> None:
        if connection.watching & _INPUT:
            self.writer.watch(connection, connection.watching & ~_INPUT)
            self._paused.add(connection)

    def close_idle(self) -> None:
        """Close the clients that have left their replies unread for too long, those that are not done with a handshake,
        and those that sent nothing for `timeout` seconds; blocked, monitoring and listening ones may be silent."""
        limits = self._node.settings.client_output_buffer_limit
        if limits.normal.soft_bytes or limits.pubsub.soft_bytes:
            for connection in [each for each in self._connections.values() if each.unsent]:
                self.writer.check_output_limit(connection)
        for connection in self.acceptor.look_after():
            self.close(connection)
        timeout_ms = self._node.settings.timeout * 1000
        if not timeout_ms:
            return
        before_ms = self._node.clock.monotonic_ns() // 1_000_000 - timeout_ms
        for connection in list(self._connections.values()):
            session = connection.session
            may_be_silent = session.blocked is not None or session.monitor or session.subscriptions is not None
            if session.last_active_ms < before_ms and not may_be_silent:
                self.close(connection)

    def close(self, connection: Connection) -> None:
        """Close a connection and its session."""
        if self._connections.pop(connection.fd, None) is None:
            return
        self._epoll.unregister(connection.fd)
        self._paused.discard(connection)
        connection.socket.close()
        self._node.desk.close(connection.session)
        # Each holds the other, and old garbage is not collected (`garbage`): what is left here would stay for ever.
        connection.session.transport = None

    def _close_all(self) -> None:
        for connection in list(self._connections.values()):
            self.close(connection)
        self.acceptor.close()
        self.links.close()
        self._epoll.close()

    def dispose(self) -> None:
        """Let go of what `wake` needs: when neither the persister nor a job is left that may call it."""
        os.close(self._wake_fd)
