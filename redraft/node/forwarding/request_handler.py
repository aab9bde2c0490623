"""Sessions of other nodes: this node leads, and executes what they pass on (see `forwarding`).

Theory. The session stays where its client is; here is a *guest* for it, which has what only the leader can know: its
watched keys, its blocked command, its place in a batch. A guest is no client: no list of clients shows it and none
counts it. It lives until its session is gone, its node's link is lost, or this node no longer leads.

A command that may wait is executed only in the term that its node knows, since in a later one the waits of the earlier
have been ended (see `blocking`).

Invariants: a guest has at most one request; nothing is executed that could not be answered.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from redraft.commands import errors
from redraft.commands.command import Command
from redraft.commands.traits import WATCHES
from redraft.errors import CommandError, DamagedDataError
from redraft.ids import NO_NODE, GroupId, NodeId
from redraft.node.clients.session import ReplyMode, Session
from redraft.node.dispatch.transaction_plan import AGAIN
from redraft.node.forwarding.forwarder import add_internal
from redraft.node.peers.inbound import MOST_FRAME_BYTES
from redraft.node.replica.blocking import end_early
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Answer, Interrupt, Request, refusal
from redraft.resp.encoder import encode
from redraft.resp.parser import Limits, RequestParser
from redraft.shard.entry import unpack
from redraft.slots import key_slot

if TYPE_CHECKING:
    from redraft.cluster.metadata_group import ConfigGroup
    from redraft.commands.table import CommandTable
    from redraft.node.admission.checks import Admission
    from redraft.node.base.slot_map import SlotMap
    from redraft.node.clients.pause import Pause
    from redraft.node.clients.registry import Desk
    from redraft.node.clients.scheduler import Turns
    from redraft.node.dispatch.dispatcher import Router
    from redraft.node.dispatch.transaction import Exec
    from redraft.node.forwarding.forwarder import Forwarding
    from redraft.node.replica.blocking import Blocking
    from redraft.node.replica.leadership import Leadership
    from redraft.node.replica.memory_quota import Room
    from redraft.node.replica.watches import Watches
    from redraft.node.transport.outbox import Peers
    from redraft.shard.shard import Shard


MOST_ANSWER_BYTES = 1 << 30
"""The limit for the replies to one request, since they travel in one frame."""
TOO_LARGE = "ERR the replies are too large to be passed on to this node: ask the leader, or for less at a time"


NO_LIMITS = Limits(max_bulk_bytes=MOST_FRAME_BYTES, query_buffer_limit=MOST_FRAME_BYTES)
"""Limits are checked by the node that has the client: this node's settings may differ."""


class Host(Protocol):
    """What this module needs from the node."""

    admission: Admission
    blocking: Blocking
    config: ConfigGroup
    desk: Desk
    exec: Exec
    forwarding: Forwarding
    leadership: Leadership
    pause: Pause
    peers: Peers
    place: int
    room: Room
    router: Router
    slot_map: SlotMap
    shard: Shard
    steady_ms: int
    table: CommandTable
    turns: Turns
    watches: Watches


def _too_large(request: Request) -> bytes:
    count = 1 if request.transaction else len(RequestParser(NO_LIMITS).feed(request.commands))
    return encode(CommandError(TOO_LARGE), request.protocol) * count


def _commands_of(request: Request, parser: RequestParser) -> tuple[list[list[bytes]], bytes | None]:
    """The commands of a request, and their bytes if those may stand in the log as they are. Raises FrameError."""
    if request.is_internal:  # a node has packed it; the checks of clients' bytes would look at each of a move's
        with suppress(DamagedDataError):
            return unpack(request.commands, 1), request.commands
    commands = parser.feed(request.commands)
    packed, parser.packed = parser.packed, None
    if parser.error is not None or not parser.idle() or not commands:
        raise FrameError("a request that does not hold commands")
    return commands, packed


def _is_paused(guest: Session) -> bool:
    return guest.blocked is not None and guest.blocked.kind == "pause"


class Guests:
    """The guests that one node keeps for one shard."""

    def __init__(self, node: Host) -> None:
        self._node = node
        self._guests: dict[tuple[NodeId, int], Session] = {}
        self._unanswered: dict[Session, tuple[NodeId, Request]] = {}
        """The guests whose requests are not answered yet."""
        self._unsent: dict[NodeId, list[Answer]] = {}
        """Refusals that are sent once there is a link to their node, which would otherwise wait for ever."""

    def __len__(self) -> int:
        return len(self._guests)

    def on_request(self, sender: NodeId, request: Request) -> None:
        """A node passes commands on. Raises FrameError."""
        node = self._node
        if not request.commands:
            self._close(sender, request.session)
            return
        if not node.peers.linked(sender):
            self._unsent.setdefault(sender, []).append(refusal(request))
            return
        raft = node.shard.raft
        is_for_another = raft.leader is None or (request.term and request.term != raft.term)
        if is_for_another or not (request.is_internal or self._has_slots(request)):
            node.peers.send_answer(sender, refusal(request))
            return
        if request.database < 0 or request.protocol not in (2, 3):
            raise FrameError("a request of a session that cannot be")
        guest = self._guests.get((sender, request.session))
        if guest in self._unanswered:
            # Its node gave up on what it asked before (a broken network had held that back): so its answer is nobody's.
            self._close(sender, request.session)
        guest = self._guest(sender, request.session)
        commands, packed = _commands_of(request, guest.parser)
        guest.arrival = next(node.desk.moments)
        guest.map_version = node.slot_map.version
        guest.database = request.database
        if guest.protocol != request.protocol:
            guest.set_protocol(request.protocol)
        guest.written[request.group] = max(guest.written.get(request.group, 0), request.write_index)
        guest.wait_token, guest.wait_began_ms = request.token, request.began_ms
        if not guest.plain:
            guest.set_reply_mode(ReplyMode.ON)
        self._unanswered[guest] = (sender, request)
        node.desk.outgoing[guest] = None
        if request.is_internal:
            add_internal(node, guest, commands, packed)
        elif request.transaction:
            try:
                # The other node may have heard earlier of the level that allows them.
                queued = [(_checked_forwarded(node.table.lookup_forwarded(argv)), argv) for argv in commands]
                node.admission.admit_queue([command for command, _ in queued])
            except CommandError as error:
                node.watches.unwatch(guest)
                guest.reply(errors.exec_aborted_by(error))
            else:
                guest.begin_multi(queued)
                if node.pause.in_force:  # the router puts it off, as it does with single commands
                    node.turns.begin()
                    node.router.route(guest, [AGAIN], None, node.leadership.permission())
                else:
                    guest.reply(node.exec.execute(guest, node.leadership.permission()))
        else:
            node.turns.begin()
            node.router.route(guest, commands, packed, node.leadership.permission())

    def _has_slots(self, request: Request) -> bool:
        """Whether this shard owns all slots of a request. A sender with the current epoch knows the shard's slots,
        except those that are moving; a command without keys concerns all of them, and so do SORT's patterns."""
        node = self._node
        ownership, closed = node.shard.keyspace.ownership, node.shard.closed
        if ownership is None and not closed:
            return True
        if ownership is not None and not ownership.leaving and not closed and request.epoch >= ownership.epoch:
            return True
        for argv in RequestParser(NO_LIMITS).feed(request.commands):
            try:
                command = node.table.lookup_forwarded(argv)
                slots = {key_slot(argv[position]) for position in command.key_positions(argv)}
            except CommandError:
                continue  # it will be refused
            if "pubsub" in command.flags:
                continue  # any node publishes to any channel
            if WATCHES in command.traits and self._knows_slots(request):
                continue  # a session whose transaction must fail stays with this shard, whatever else it watches
            may_name_any = not slots or (command.strays is not None and command.strays(argv))
            if may_name_any and not self._knows_slots(request):
                return False
            if not node.shard.takes(slots):
                return False
        return True

    def _knows_slots(self, request: Request) -> bool:
        """Whether the sender of a request knows which slots this shard has, and none is about to leave."""
        ownership = self._node.shard.keyspace.ownership
        return not self._node.shard.closed and (ownership is None or ownership.is_known_by(request.epoch))

    def is_outdated(self, guest: Session) -> bool:
        """Whether a guest has a request whose sender takes the shard's slots for others than they are now."""
        return guest in self._unanswered and not self._knows_slots(self._unanswered[guest][1])

    def _guest(self, sender: NodeId, number: int) -> Session:
        guest = self._guests.get((sender, number))
        if guest is None:
            # No client has a negative id. It is unique in the node, since a guest may follow its keys to another side.
            own_id = -self._node.desk.new_id()
            guest = Session(own_id, f"node-{sender}:{number}", "", RequestParser(NO_LIMITS), self._node.steady_ms)
            guest.is_guest, guest.side = True, self._node.place
            self._guests[sender, number] = guest
            self._node.desk.guests[guest] = self._send_answer
        return guest

    def maybe_asker(self, guest: Session) -> tuple[NodeId, int] | None:
        """The node that has forwarded a guest's request, and its session there; None if the request is answered."""
        sender, request = self._unanswered.get(guest, (NO_NODE, None))
        return None if request is None else (sender, request.session)

    def on_interrupt(self, sender: NodeId, interrupt: Interrupt) -> None:
        """The wait of a guest's command shall end early, if it has not ended."""
        guest = self._guests.get((sender, interrupt.session))
        if guest is not None and guest in self._unanswered and self._unanswered[guest][1].number == interrupt.number:
            if _is_paused(guest):
                self.refuse(guest)  # its wait has not begun, so its own node ends it
            else:
                end_early(self._node.desk, guest, by_error=interrupt.by_error)

    def refuse(self, guest: Session) -> bool:
        """Refuse a guest's request, of which nothing has taken effect, so that its node sends it again. Returns False
        if the session is no guest with an unanswered request."""
        if guest not in self._unanswered:
            return False
        sender, request = self._unanswered[guest]
        self._node.peers.send_answer(sender, refusal(request))
        self._node.desk.release(guest)
        has_watches = bool(guest.watched) or guest.watch_dirty
        self._close(sender, request.session)
        if has_watches and self._node.shard.raft.leader is not None:  # its node takes the keys for watched still
            self._guest(sender, request.session).watch_dirty = True
        return True

    def _close(self, sender: NodeId, number: int) -> None:
        """A session of another node is gone."""
        guest = self._guests.pop((sender, number), None)
        if guest is not None:
            del self._node.desk.guests[guest]
            self._unanswered.pop(guest, None)
            self._node.desk.close(guest)

    def on_link_opened(self, peer: NodeId) -> None:
        """A node can be answered again: what it has asked meanwhile was not executed."""
        for answer in self._unsent.pop(peer, ()):
            self._node.peers.send_answer(peer, answer)

    def on_link_lost(self, sender: NodeId) -> None:
        """No more comes from a node: its sessions are as good as gone."""
        self._unsent.pop(sender, None)
        for node, number in [place for place in self._guests if place[0] == sender]:
            self._close(node, number)

    def on_leadership_lost(self) -> None:
        """This node has lost leadership. Finished answers are still sent, and so is the outcome of writes and waits
        once the log shows it. For other requests, their nodes are told that nothing was begun, or notice that they must
        stop waiting."""
        for sender, number in list(self._guests):
            guest = self._guests[sender, number]
            asked = self._unanswered.get(guest)
            if asked is not None and (
                self._is_done(guest) or guest.segments or self._node.blocking.follows(asked[1].token)
            ):
                continue
            # A guest that still has its queue has not begun its EXEC, whatever it waits for.
            is_held = _is_paused(guest) or guest.multi is not None or self._node.forwarding.is_held(guest)
            if asked is not None and is_held and not guest.out:
                self._node.peers.send_answer(sender, refusal(asked[1]))
            self._close(sender, number)

    @staticmethod
    def _is_done(guest: Session) -> bool:
        return guest.blocked is None and not guest.segments and not guest.backlog

    def _send_answer(self, guest: Session) -> None:
        """Send what a guest was answered, if its request is done."""
        node = self._node
        if guest in self._unanswered and self._is_done(guest):
            sender, request = self._unanswered.pop(guest)
            size = sum(map(len, guest.out))
            data = b"".join(guest.out) if size <= MOST_ANSWER_BYTES else _too_large(request)
            guest.out.clear()
            node.peers.send_answer(sender, self._answer(guest, request, data))
            if node.shard.raft.leader is None:
                # Else what it watches would still be watched when this node leads again.
                self._close(sender, request.session)

    def _answer(self, guest: Session, request: Request, data: bytes) -> Answer:
        """The answer to a request that was executed. A write that has followed its key also counts as written behind
        the seal in this shard's log: a node that has not applied the seal would read the key's old copy."""
        written, group = guest.written, request.group
        elsewhere: tuple[tuple[GroupId, int], ...] = ()
        if len(written) > 1:
            elsewhere = tuple((other, written.pop(other)) for other in sorted(written) if other != group)
            written[group] = max(written[group], self._node.shard.applied.index)
        return Answer(request.session, request.number, data, False, written[group], group, elsewhere)

    def check(self) -> None:
        """Assert the invariants."""
        for guest in self._guests.values():
            guest.check()
            assert guest.is_guest
            assert guest in self._unanswered or not guest.out
        assert all(guest in self._guests.values() for guest in self._unanswered)


def _checked_forwarded(command: Command) -> Command:
    """A command of a forwarded transaction, if it may run here. Older versions also forward session commands. Ignoring
    these is harmless, but a command that concerns a node was meant for the sender. Raises CommandError."""
    if command.needs_leader or "admin" not in command.flags:
        return command
    raise CommandError(f"ERR '{command.name}' concerns the node that was asked, which is to run a newer version first")
