"""What this node says to the others: one frame a peer a tick, with the messages of all groups and what is passed on.

A frame is msgpack. It is decoded strictly: whatever is not a frame is a broken peer, and its link is cut. Nothing waits
for a peer that is not there: Raft sends again what matters, and what clients are owed is answered by `forwarding`.

Invariant: a peer without a link has nothing queued. What a queue holds leaves with the tick; what the link then does
not take is bounded there (`server.loop.peer_dialer`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec
from msgspec import structs

from redraft.cluster.metadata_group import Proposal
from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index, NodeId, Term
from redraft.node.transport.clock_messages import ClockWord
from redraft.node.transport.framing import FrameError
from redraft.node.transport.slowlog_messages import SlowWord
from redraft.node.transport.watermarks import Standing
from redraft.raft.messages import AnyMessage


class Request(msgspec.Struct, frozen=True, array_like=True):
    """Commands that a node passes on to the leader for one of its sessions; it sends the next when it has the reply.
    Without commands: the session is gone, and so is whatever the leader keeps for it."""

    session: int
    number: int
    """Rises with each request, so that a late reply is recognised."""
    database: int
    protocol: int
    commands: bytes
    """RESP arrays, as `entry.pack` makes them: often what the client has sent, and what will stand in the log."""
    transaction: bool = False
    """The commands are those of an EXEC, whose reply alone is wanted."""
    write_index: int = 0
    """Where the session's last write stands in the log."""
    token: int = 0
    """The name of the wait, if this is one command that may wait; it may then be executed only in `term`."""
    term: int = 0
    group: GroupId = FIRST_SHARD_GROUP
    """The shard whose leader is asked."""
    began_ms: int = 0
    """When the client began to wait, if that was under an earlier leader."""
    epoch: int = 0
    """The shard's epoch in the sender's config table; 0 if the sender has none, or runs an older version."""
    is_internal: bool = False
    """Whether the command is an internal one, sent by the node itself and not by a client."""


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """The replies to a request, encoded for its client."""

    session: int
    number: int
    data: bytes
    refused: bool = False
    """Nothing was executed: the node that was asked does not lead that shard, or the slots are not the shard's."""
    write_index: int = 0
    """Where the session's last write stands in the log."""
    group: GroupId = FIRST_SHARD_GROUP
    written_elsewhere: tuple[tuple[GroupId, int], ...] = ()
    """The same for each other shard to which a write of the request has followed its key."""


def refusal(request: Request) -> Answer:
    """The answer to a request of which nothing was executed."""
    return Answer(request.session, request.number, b"", refused=True, group=request.group)


class Interrupt(msgspec.Struct, frozen=True, array_like=True):
    """End the wait of a request's command early (CLIENT UNBLOCK); the request is answered all the same."""

    session: int
    number: int
    by_error: bool
    group: GroupId = FIRST_SHARD_GROUP


class ReadIndex(msgspec.Struct, frozen=True, array_like=True):
    """The leader's answer to a node that asks what its reads must wait for."""

    number: int
    """The number under which the node has asked."""
    index: Index = Index(0)
    time_ms: int = 0
    """The leader's clock. A read of a key that has expired by this time must go to the leader."""
    refused: bool = False
    """The node that was asked does not lead that shard, or knows a later epoch of it."""
    group: GroupId = FIRST_SHARD_GROUP


class KeyUses(msgspec.Struct, frozen=True, array_like=True):
    """Keys that were read at the sender, for the node that evicts."""

    database: int
    keys: list[bytes]
    counts: list[int]
    """How often each key was read."""
    group: GroupId = FIRST_SHARD_GROUP


class Published(msgspec.Struct, frozen=True, array_like=True):
    """A message for those who listen to a channel at the receiver."""

    sharded: bool
    """Whether it is a shard channel."""
    channel: bytes
    message: bytes
    number: int = 0
    """Rises with each message of the sender (see `message_order`); an older version has none."""
    by_proxy: bool = False
    """Whether the client that published it may be connected to another node than the sender."""
    follows: tuple[tuple[NodeId, int], ...] = ()
    """The messages that are to be heard before it, by node and number."""


class Frame(msgspec.Struct, frozen=True, array_like=True):
    """What one node says to another in a tick."""

    raft: list[tuple[int, AnyMessage]] = []
    requests: list[Request] = []
    answers: list[Answer] = []
    interrupts: list[Interrupt] = []
    asks: list[int] = []
    """Numbers of read indexes that the sender asks for."""
    read_indexes: list[ReadIndex] = []
    proposals: list[Proposal] = []
    """Changes of the config table that the sender asks for."""
    clocks: ClockWord | None = None
    """The sender's clocks, added a few times a second to a frame that leaves anyway."""
    run_ids: dict[NodeId, str] | None = None
    """Which nodes the sender hears, and the run id of each (see `door`); None where nothing is said of that."""
    beat: int = 0
    """To be sent back as an echo."""
    echo: int = 0
    """The receiver's last beat."""
    standings: list[Standing] = []
    """What the sender has promised (see `standing`); it is read before the Raft messages."""
    uses: list[KeyUses] = []
    published: list[Published] = []
    """In the order in which clients have published them."""
    asked_groups: list[GroupId] = []
    """The shard of each of `asks`. An older version names none, and means the first one."""
    asked_epochs: list[int] = []
    """The epoch of each of those shards, as in `Request`."""
    leads: list[tuple[GroupId, Term]] = []
    """Shards that the sender leads, and in which term, if the receiver is not of their groups and hears it from nobody
    else."""
    slow: list[SlowWord] = []
    table_version: int = 0
    """The version of the config table by which the sender has made this frame; 0 if it runs an older version."""
    is_abridged: bool = False
    """Whether keys were left out of its entries or requests (see `abridging`)."""
    busy: str = ""
    """The BUSY error, if the sender made this frame from within a long script (see `busy_responder`)."""


FULL_BYTES = 64 << 20
"""A frame takes no more of what is passed on, and of answers, than this, unless a single one is larger."""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Frame).decode


def encode_frame(frame: Frame) -> bytes:
    """The bytes of a frame."""
    return _encode(frame)


def decode_frame(data: bytes | memoryview) -> Frame:
    """The frame that some bytes hold. Raises FrameError."""
    try:
        return _decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise FrameError(f"a frame that cannot be read: {error}") from error


def _empty(table_version: int) -> Frame:
    return Frame(
        [],
        [],
        [],
        [],
        [],
        [],
        [],
        standings=[],
        uses=[],
        published=[],
        asked_groups=[],
        asked_epochs=[],
        leads=[],
        slow=[],
        table_version=table_version,
    )


class Peers:
    """The queues to the other nodes, as far as there are links."""

    def __init__(self) -> None:
        self.table_version = 0
        """The version of this node's config table, which each frame names."""
        self._abridge: Callable[[NodeId, Frame], Frame] | None = None
        self._links: dict[NodeId, int] = {}
        """When the link to each node was opened, by the wall clock."""
        self.unheard: set[NodeId] = set()
        """The nodes whose link to here was lost, and from which no frame has come since."""
        self.busy: dict[NodeId, str] = {}
        """The BUSY error of each node whose last frame was sent from within a long script."""
        self._is_busy_announced = False
        self._frames: dict[NodeId, Frame] = {}
        """What each node is told with this tick, if anything."""
        self._offered: dict[NodeId, Standing] = {}
        """The standing that each node is told with the next frame which leaves to it anyway."""
        self._sizes: dict[NodeId, int] = {}
        """How many bytes of requests and answers each node's next frame has."""
        self._full: list[tuple[NodeId, Frame]] = []
        """The frames that are full, in order; they leave before the current one."""
        self._untold: set[NodeId] = set()
        """Nodes whose next frame tells what this node's clocks show."""
        self._run_ids: dict[NodeId, str] | None = None
        self._beat = 0
        self._echoes: dict[NodeId, int] = {}

    def has_links(self) -> bool:
        """Whether there is a link to any node."""
        return bool(self._links)

    def linked(self, peer: NodeId) -> bool:
        """Whether there is a link to a node."""
        return peer in self._links

    def can_answer(self, peer: NodeId) -> bool:
        """Whether a request gets to a node, and this one would notice if the answer were lost. A node may write into a
        broken link for a while, and only the end of a link tells this one of such a loss."""
        return peer in self._links and peer not in self.unheard

    def linked_to(self) -> list[NodeId]:
        """The nodes that there are links to."""
        return list(self._links)

    def linked_since_ms(self, peer: NodeId) -> int:
        """When the link to a node was opened, by the wall clock."""
        return self._links[peer]

    def open(self, peer: NodeId, now_ms: int = 0) -> None:
        """There is a link to a node, and what was queued for an earlier one is gone."""
        self._links[peer] = now_ms
        self._frames.pop(peer, None)
        self._untold.add(peer)
        self._forget_full(peer)

    def close(self, peer: NodeId) -> None:
        """The link has ended."""
        self._links.pop(peer, None)
        self._frames.pop(peer, None)
        self._untold.discard(peer)
        self._echoes.pop(peer, None)
        self._forget_full(peer)

    def _forget_full(self, peer: NodeId) -> None:
        self._sizes.pop(peer, None)
        self._full = [each for each in self._full if each[0] != peer]

    def abridge_by(self, abridge: Callable[[NodeId, Frame], Frame] | None) -> None:
        """Have frames shortened before they leave, from now on; None: no longer."""
        self._abridge = abridge

    def tell_clocks(self) -> None:
        """Have the next frame to each node tell of the clocks here."""
        self._untold.update(self._links)

    def send_raft(self, group: GroupId, messages: Iterable[AnyMessage]) -> None:
        """Send messages of a group, each to where it belongs; those without a link are lost."""
        for message in messages:
            queue = self._frame(message.to)
            if queue is not None:
                queue.raft.append((group, message))

    def _frame(self, peer: NodeId) -> Frame | None:
        """What a node is told with this tick; None without a link."""
        frame = self._frames.get(peer)
        if frame is None and peer in self._links:
            frame = self._frames[peer] = _empty(self.table_version)
        return frame

    def _queue(self, peer: NodeId, size: int) -> Frame | None:
        """The frame that so many bytes are to be put into."""
        queue = self._frame(peer)
        if queue is not None:
            held = self._sizes.get(peer, 0)
            if held + size > FULL_BYTES and held:
                self._full.append((peer, queue))
                queue = self._frames[peer] = _empty(self.table_version)
                held = 0
            self._sizes[peer] = held + size
        return queue

    def send_request(self, peer: NodeId, request: Request) -> None:
        """Pass commands on; without a link they are lost, and `forwarding` is told of that."""
        queue = self._queue(peer, len(request.commands))
        if queue is not None:
            queue.requests.append(request)

    def send_answer(self, peer: NodeId, answer: Answer) -> None:
        """Send replies back; they are lost without a link, and then the other end knows it."""
        queue = self._queue(peer, len(answer.data))
        if queue is not None:
            queue.answers.append(answer)

    def send_uses(self, peer: NodeId, uses: KeyUses) -> None:
        """Tell the leader what was read here; it is lost without a link."""
        queue = self._queue(peer, sum(map(len, uses.keys)))
        if queue is not None:
            queue.uses.append(uses)

    def publish(self, published: Published) -> None:
        """Bring a message to every node; one without a link does not hear it."""
        size = len(published.channel) + len(published.message)
        for peer in self._links:
            queue = self._queue(peer, size)
            assert queue is not None
            queue.published.append(published)

    def send_interrupt(self, peer: NodeId, interrupt: Interrupt) -> None:
        """Have a wait ended that was passed on."""
        queue = self._frame(peer)
        if queue is not None:
            queue.interrupts.append(interrupt)

    def ask_read_index(self, peer: NodeId, group: GroupId, number: int, epoch: int = 0) -> None:
        """Ask a shard's leader for a read index."""
        queue = self._frame(peer)
        if queue is not None:
            queue.asks.append(number)
            queue.asked_groups.append(group)
            queue.asked_epochs.append(epoch)

    def send_read_index(self, peer: NodeId, answer: ReadIndex) -> None:
        """Answer a node that has asked for a read index."""
        queue = self._frame(peer)
        if queue is not None:
            queue.read_indexes.append(answer)

    def tell_lead(self, peer: NodeId, group: GroupId, term: Term) -> None:
        """Tell a node that is not of a shard's group that this one leads it."""
        queue = self._frame(peer)
        if queue is not None:
            queue.leads.append((group, term))

    def tell_slow(self, peer: NodeId, word: SlowWord) -> None:
        """Tell a node of slow commands; it does not hear it without a link."""
        queue = self._frame(peer)
        if queue is not None:
            queue.slow.append(word)

    def send_proposal(self, peer: NodeId, proposal: Proposal) -> None:
        """Ask the config group's leader for a change; it is lost without a link, and asked for again."""
        queue = self._frame(peer)
        if queue is not None:
            queue.proposals.append(proposal)

    def keep_alive(self, run_ids: dict[NodeId, str], beat: int) -> None:
        """Send every node a frame with the next tick, if only to report which nodes this one hears."""
        self._run_ids, self._beat = run_ids, beat

    def echo(self, peer: NodeId, beat: int) -> None:
        """Send a node's beat back to it."""
        if peer in self._links:
            self._echoes[peer] = beat

    def send_standing(self, peer: NodeId, standing: Standing) -> None:
        """Tell a node how far this one is."""
        queue = self._frame(peer)
        if queue is not None:
            queue.standings.append(standing)

    def offer_standing(self, peer: NodeId, standing: Standing) -> None:
        """Tell a node how far this one is with the next frame that leaves anyway."""
        self._offered[peer] = standing

    def take_busy_frames(self, word: Callable[[], ClockWord], error: str) -> list[tuple[NodeId, bytes]]:
        """As `take_frames`, from within a long script. Every node is told of the script, and again when it ends."""
        for peer in self._links:
            if (peer in self._frames or not self._is_busy_announced) and (frame := self._frame(peer)) is not None:
                self._frames[peer] = structs.replace(frame, busy=error)
        self._is_busy_announced = False
        frames = self.take_frames(word)
        self._is_busy_announced = True
        return frames

    def take_frames(self, word: Callable[[], ClockWord]) -> list[tuple[NodeId, bytes]]:
        """The frames of this tick, encoded; `word` is what the clocks here show."""
        if self._is_busy_announced:
            self._is_busy_announced = False
            for peer in self._links:
                self._frame(peer)
        frames = [(peer, _encode(frame)) for peer, frame in self._full]
        self._full.clear()
        self._sizes.clear()
        untold = self._untold
        for peer in self._links if self._frames or self._echoes or self._run_ids is not None else ():
            frame, echo = self._frames.pop(peer, None), self._echoes.pop(peer, 0)
            if frame is None:
                if self._run_ids is None and not echo:
                    continue
                frame = _empty(self.table_version)
            if self._run_ids is not None or echo:
                frame = structs.replace(frame, run_ids=self._run_ids, beat=self._beat, echo=echo)
            offered = self._offered.pop(peer, None)
            if offered is not None and not frame.standings:
                frame.standings.append(offered)
            if peer in untold:
                untold.discard(peer)
                frame = structs.replace(frame, clocks=word())
            frames.append((peer, _encode(frame if self._abridge is None else self._abridge(peer, frame))))
        self._run_ids, self._beat = None, 0
        return frames
