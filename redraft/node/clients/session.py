"""A client's protocol state, and its replies in order.

Theory. Replies must come in the order of requests, but a write is answered only when its entry is applied, while a
read or a PING behind it may be ready at once. So what a session has been promised is a queue of *segments*: a segment
belongs to one batch and fills when that batch is applied, or belongs to none and is ready. Replies leave when no
unfilled segment stands before them. Most of the time there is no segment at all and replies go straight to `out`.

Most sessions are *plain*: nothing about them needs a look before a command is executed. `Session.plain` is a field,
since every command reads it, and so are the facts that it follows from. Only the session's own methods change those
facts (`tests/test_owners.py`), and each keeps `plain` true to them.

Invariants (`check`): a session that is `plain` has no state that any command would have to look at; `segments` never
begins with a ready one.

What this leaves out: what a command does, sockets, when bytes are sent.

The file is long because all that can make a session not plain is changed here, and nowhere else.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.resp.encoder import encode
from redraft.resp.parser import RequestParser
from redraft.shard.batch import Batch

if TYPE_CHECKING:
    from redraft.ids import GroupId
    from redraft.node.base.timers import Timer
    from redraft.node.clients.subscriptions import Subscriptions
    from redraft.node.transport.link_state import Hello, Link


MAY_NOT_COME = ("members", "pause", "peer")
"""The reasons for blocking that may last long and cannot be ended early."""
NO_REPLY: Any = object()
"""What a command's handler returns when it has answered already, will answer later (the session is blocked) or must
not."""


class ReplyMode(enum.Enum):
    """Whether a client gets replies, as CLIENT REPLY has set it."""

    ON = "on"
    OFF = "off"
    SKIP_NEXT = "skip-next"
    """CLIENT REPLY SKIP was just executed: the next command is not answered."""


class Segment:
    """Replies of one session that become ready together."""

    __slots__ = ("batch", "parts", "session")

    def __init__(self, session: Session, batch: Batch | None) -> None:
        self.session = session
        self.batch = batch
        """The batch that they wait for; None once they are ready."""
        self.parts: list[bytes] = []


class Blocked:
    """Why a session's commands are not executed for now, and how to end that early."""

    __slots__ = ("deadline_ns", "is_given_up", "kind", "on_cancel", "on_error", "on_timeout", "timer")

    def __init__(
        self,
        kind: str,
        deadline_ns: int | None = None,
        on_timeout: Callable[[], None] | None = None,
        on_cancel: Callable[[], None] | None = None,
        on_error: Callable[[], None] | None = None,
    ) -> None:
        self.kind = kind
        self.deadline_ns = deadline_ns
        """Monotonic time at which `on_timeout` is called."""
        self.on_timeout = on_timeout
        self.on_cancel = on_cancel
        """Called when the session goes away while blocked."""
        self.on_error = on_error
        """Called by CLIENT UNBLOCK … ERROR, where an error cannot be given at once."""
        self.timer: Timer | None = None
        """What calls `on_timeout`."""
        self.is_given_up = False
        """Whether the client has stopped sending, so that the wait is being ended (`Desk.end_wait`)."""


class Session:
    """One client connection above its socket."""

    __slots__ = (
        "address",
        "arrival",
        "asker",
        "authenticated",
        "backlog",
        "backlog_arrival",
        "blocked",
        "close_after_reply",
        "closed",
        "connected_ms",
        "database",
        "encrypted",
        "flags",
        "guest_places",
        "hello",
        "id",
        "is_guest",
        "is_surplus",
        "killed",
        "last_active_ms",
        "last_command",
        "library_name",
        "library_version",
        "link",
        "local_address",
        "map_version",
        "monitor",
        "multi",
        "multi_bytes",
        "multi_failed",
        "name",
        "on_unknown_outcome",
        "out",
        "parser",
        "plain",
        "protocol",
        "reads_stale",
        "redirect",
        "reply_mode",
        "segments",
        "sent_away_ms",
        "side",
        "subscriptions",
        "transport",
        "unix",
        "unread",
        "user",
        "wait_began_ms",
        "wait_token",
        "watch_dirty",
        "watch_suspect",
        "watched",
        "watches_remotely",
        "whole",
        "written",
    )

    def __init__(
        self,
        session_id: int,
        address: str,
        local_address: str,
        parser: RequestParser,
        steady_ms: int,
        *,
        unix: bool = False,
    ) -> None:
        self.id = session_id
        self.address = address
        self.local_address = local_address
        self.unix = unix
        self.encrypted = False
        """Whether it came by TLS."""
        self.parser = parser
        self.transport: Any = None
        """The server's own record of the connection (its descriptor, its unsent bytes)."""
        self.connected_ms = steady_ms
        """When it connected, on the monotonic clock."""
        self.last_active_ms = steady_ms
        self.sent_away_ms = -1
        """When it was last told to ask another node (MOVED), on the monotonic clock; -1 if never."""
        self.last_command: Command | None = None
        self.name = b""
        self.library_name = b""
        self.library_version = b""
        self.user = b"default"
        self.authenticated = True
        self.database = 0
        self.protocol = 2
        self.flags: set[str] = set()
        """CLIENT NO-EVICT, NO-TOUCH and the like."""
        self.monitor = False
        self.subscriptions: Subscriptions | None = None
        """The channels that it listens to, if there are any."""
        self.reply_mode = ReplyMode.ON
        self.multi: list[tuple[Command, list[bytes]]] | None = None
        """Commands queued since MULTI, or None outside a transaction."""
        self.multi_bytes = 0
        """How many bytes the arguments of those commands have."""
        self.multi_failed = False
        self.watched: set[tuple[int, bytes]] = set()
        self.watch_dirty = False
        """A watched key was changed."""
        self.watches_remotely = False
        """WATCH was passed on: the keys are watched where the leader is."""
        self.watch_suspect: Batch | None = None
        """The last batch, perhaps not yet applied, with a write aimed at a watched key."""
        self.reads_stale = False
        """READONLY: a node that does not lead may answer reads from what it has."""
        self.on_unknown_outcome = ""
        """Whether a lost leader gives the client an error or closes its connection (CLIENT ON-UNKNOWN-OUTCOME); where
        this is empty, the setting counts."""
        self.redirect = ""
        """What becomes of its commands for keys that other nodes lead (CLIENT REDIRECT); where this is empty, the
        setting counts."""
        self.written: dict[GroupId, int] = {}
        """The index in each shard's log of the last write that it was answered, as far as that was noted."""
        self.guest_places: tuple[int, ...] = ()
        """The places of the sides that have passed on its commands: only their leaders may have a guest for it."""
        self.side = 0
        """The place among the node's sides (`node.shards.context`) of the shard whose keys it watches; for a guest, of its
        shard."""
        self.map_version = 0
        """The version of the node's map of slots by which a guest's commands were found to be of that side, or by which
        a client has begun to watch keys."""
        self.is_guest = False
        """Whether its client is at another node (see `guests`)."""
        self.whole: Session | None = None
        """The session for whose command this one executes a shard's share (see `spread`); otherwise None."""
        self.asker: tuple[NodeId, int] | None = None
        """For a proxy session: the forwarding node, and the id of the session there."""
        self.is_surplus = False
        """Whether it was let in beyond `maxclients`, since it may be another node."""
        self.wait_began_ms = 0
        """When the wait of its next command began, by the state's time, if it had begun under an earlier leader; else
        0."""
        self.wait_token = 0
        """For a guest, the token that its node has given to the wait of its next command; 0 for none."""
        self.hello: Hello | None = None
        """The greeting of another node, which must still prove who it is."""
        self.link: Link | None = None
        """Takes all bytes that come from another node, once that was let in."""
        self.blocked: Blocked | None = None
        self.backlog: deque[list[bytes]] = deque()
        """Commands received and not yet looked at: something before them must finish first."""
        self.arrival = 0
        """The moment by which its present commands had come in (`permission`)."""
        self.backlog_arrival = 0
        """The last moment at which bytes came in while it was blocked; they count once it goes on."""
        self.unread: deque[memoryview] = deque()
        """Bytes that it has sent behind those, and that are not parsed yet (see `turns`)."""
        self.segments: deque[Segment] = deque()
        self.out: list[bytes] = []
        """Encoded replies ready to be sent."""
        self.close_after_reply = False
        self.killed = False
        self.closed = False
        self.plain = True
        """Whether its commands may skip the resolver (see `router`)."""

    # The facts that `plain` follows from.

    def _is_plain(self) -> bool:
        return (
            self.authenticated
            and self.multi is None
            and self.reply_mode is ReplyMode.ON
            and not self.monitor
            and not self.only_listens
            and not self.close_after_reply
            and not self.closed
            and not self.is_surplus
        )

    def set_authenticated(self, authenticated: bool) -> None:
        """Let the client call all commands, or only those that authenticate it. Its parser's limits follow."""
        self.authenticated = self.parser.authenticated = authenticated
        self.plain = self._is_plain()

    def set_protocol(self, protocol: int) -> None:
        """Encode replies in this version of RESP from now on."""
        self.protocol = protocol
        self.plain = self._is_plain()

    def set_reply_mode(self, mode: ReplyMode) -> None:
        """Say which of the next commands are answered."""
        self.reply_mode = mode
        self.plain = self._is_plain()

    def set_monitor(self, monitor: bool) -> None:
        """Note whether the client is shown all commands (`Observer.add_monitor`)."""
        self.monitor = monitor
        self.plain = self._is_plain()

    def set_subscriptions(self, subscriptions: Subscriptions | None) -> None:
        """Note what the client listens to; None for nothing."""
        self.subscriptions = subscriptions
        self.plain = self._is_plain()

    def begin_multi(self, queued: list[tuple[Command, list[bytes]]]) -> None:
        """Open a transaction in which these commands are queued already."""
        self.multi = queued
        self.plain = False

    def end_multi(self) -> None:
        """Leave the transaction, if one is open."""
        self.multi = None
        self.multi_failed = False
        self.plain = self._is_plain()

    def mark_surplus(self) -> None:
        """Note that the client was let in beyond `maxclients`."""
        self.is_surplus = True
        self.plain = False

    def close_when_answered(self) -> None:
        """Execute no further command, and have the connection closed once the earlier ones are answered."""
        self.close_after_reply = True
        self.plain = False

    def cut_off(self) -> None:
        """Execute no further command, and have the connection closed without waiting for replies."""
        self.killed = True
        self.close_when_answered()

    def mark_closed(self) -> None:
        """Note that the connection is gone (`Desk.close`)."""
        self.closed = True
        self.plain = False

    def stand_in_for(self, session: Session, place: int, map_version: int) -> None:
        """Execute one shard's share of another session's commands from now on, as that one would (see `spread`)."""
        self.is_guest, self.side, self.map_version, self.whole = True, place, map_version, session.whole or session
        self.address, self.arrival, self.database = session.address, session.arrival, session.database
        self.flags, self.reads_stale, self.written = session.flags, session.reads_stale, session.written
        if self.protocol != session.protocol:
            self.set_protocol(session.protocol)

    # Commands and replies.

    def queue(self, command: Command, argv: list[bytes]) -> None:
        """Put a command into the open transaction."""
        assert self.multi is not None
        if not self.multi:
            self.multi_bytes = 0
        self.multi.append((command, argv))
        self.multi_bytes += sum(map(len, argv))

    def input_bytes(self) -> int:
        """What is held of its input: bytes of commands that wait, that are not parsed or not complete."""
        size = self.parser.pending_bytes
        if self.backlog or self.unread:  # INFO asks each of thousands, most of whom have sent nothing
            size += sum(sum(map(len, argv)) for argv in self.backlog) + sum(map(len, self.unread))
        return size

    def owed_bytes(self) -> int:
        """The size of its encoded replies that were not handed to the connection yet."""
        return sum(map(len, self.out)) + sum([sum(map(len, segment.parts)) for segment in self.segments])

    def is_owed(self) -> bool:
        """Whether replies to what it has sent are still to come, and none of them waits for what may never come."""
        comes = self.blocked is not None and self.blocked.kind not in MAY_NOT_COME
        return bool(self.segments or self.backlog or self.unread or comes)

    @property
    def only_listens(self) -> bool:
        """Whether it listens to channels by a protocol in which messages cannot be told from replies."""
        return self.subscriptions is not None and self.protocol == 2

    @property
    def host(self) -> str:
        """Where its client is, without the port."""
        return self.address.rpartition(":")[0]

    def is_local(self) -> bool:
        """Whether its client is on this machine (networking.c, islocalClient)."""
        return self.unix or self.address.startswith(("127.", "[::1]:"))

    def is_blocked(self) -> bool:
        """Whether nothing more of the session is executed for now: its command waits, or earlier ones have yet to be
        looked at (its turn was over in the middle of a run)."""
        return self.blocked is not None or bool(self.backlog)

    def is_waiting(self) -> bool:
        """Whether its command waits for something other than another node's answer."""
        return self.blocked is not None and (self.blocked.kind != "leader" or self.blocked.on_timeout is not None)

    def segment_for(self, batch: Batch) -> Segment:
        """The segment for replies that wait for `batch`, behind all others."""
        segments = self.segments
        if segments and segments[-1].batch is batch:
            return segments[-1]
        segment = Segment(self, batch)
        segments.append(segment)
        batch.owners.append(segment)
        return segment

    def reply(self, reply: Any) -> None:
        """Answer the present command, if the client wants that. NO_REPLY means that the reply comes later, or never."""
        if reply is NO_REPLY:
            return
        if self.reply_mode is ReplyMode.ON:
            self.answer(reply)
        elif self.reply_mode is ReplyMode.SKIP_NEXT:
            self.set_reply_mode(ReplyMode.ON)

    def taker_of(self, batch: Batch) -> Segment:
        """The segment that gets the reply of the present command when `batch` is applied. Its content is dropped if the
        client wants no reply; what the client sends next stands behind the command all the same."""
        segment = self.segment_for(batch)
        if self.reply_mode is ReplyMode.ON:
            return segment
        if self.reply_mode is ReplyMode.SKIP_NEXT:
            self.set_reply_mode(ReplyMode.ON)
        return Segment(self, batch)  # nobody reads what it gets, but SLOWLOG knows by it who has asked

    def answer(self, reply: Any) -> None:
        """Add a reply that is ready, behind all that were promised before it."""
        self.answer_encoded(encode(reply, self.protocol))

    def answer_encoded(self, data: bytes) -> None:
        """Add encoded replies, behind all that were promised before them."""
        if not self.segments:
            self.out.append(data)
            return
        last = self.segments[-1]
        if last.batch is not None:
            last = Segment(self, None)
            self.segments.append(last)
        last.parts.append(data)

    def refuse_protocol(self) -> None:
        """Its client broke the protocol: tell it so behind the replies to all that it sent before, and close."""
        if self.close_after_reply or self.backlog or self.blocked is not None:
            return
        self.answer(CommandError(f"ERR {self.parser.error}"))
        self.close_when_answered()

    def drain(self) -> None:
        """Move what is ready to `out`."""
        segments = self.segments
        while segments and segments[0].batch is None:
            self.out += segments.popleft().parts

    def statistics(self) -> dict[str, int]:
        """Sizes for CLIENT LIST."""
        return {
            "qbuf": self.input_bytes(),
            "multi": -1 if self.multi is None else len(self.multi),
            "multi-mem": self.multi_bytes if self.multi else 0,
            "watch": len(self.watched),
            "backlog": len(self.backlog),
            "segments": len(self.segments),
        }

    def check(self) -> None:
        """Assert the invariants."""
        assert self.plain == self._is_plain()
        assert not self.segments or self.segments[0].batch is not None
