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

from redraft.commands import errors
from redraft.commands.command import Command
from redraft.commands.traits import WATCHES
from redraft.errors import CommandError, DamagedDataError
from redraft.ids import NodeId
from redraft.node.admission.checks import Admission
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pause import Pause
from redraft.node.clients.registry import Desk
from redraft.node.clients.scheduler import Turns
from redraft.node.clients.session import ReplyMode, Session
from redraft.node.dispatch.dispatcher import Router
from redraft.node.dispatch.transaction import Exec
from redraft.node.dispatch.transaction_plan import AGAIN
from redraft.node.forwarding.forwarder import Forwarding
from redraft.node.replica.blocking import Blocking, end_early
from redraft.node.replica.leadership import Leadership
from redraft.node.replica.proxy_sessions import NO_LIMITS, ProxySessions
from redraft.node.replica.watches import Watches
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Answer, Interrupt, Peers, Request, refusal
from redraft.resp.parser import RequestParser
from redraft.shard.entry import unpack
from redraft.slots import key_slot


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

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        admission: Admission,
        blocking: Blocking,
        desk: Desk,
        exec: Exec,
        forwarding: Forwarding,
        leadership: Leadership,
        pause: Pause,
        peers: Peers,
        proxies: ProxySessions,
        router: Router,
        slot_map: SlotMap,
        turns: Turns,
        watches: Watches,
    ) -> None:
        self._node = node
        self._shard = state.shard
        self._admission = admission
        self._blocking = blocking
        self._desk = desk
        self._exec = exec
        self._forwarding = forwarding
        self._leadership = leadership
        self._pause = pause
        self._peers = peers
        self._proxies = proxies
        self._router = router
        self._slot_map = slot_map
        self._turns = turns
        self._watches = watches
        self._unsent: dict[NodeId, list[Answer]] = {}
        """Refusals that are sent once there is a link to their node, which would otherwise wait for ever."""

    def on_request(self, sender: NodeId, request: Request) -> None:
        """A node passes commands on. Raises FrameError."""
        if not request.commands:
            self._proxies.close(sender, request.session)
            return
        if not self._peers.linked(sender):
            self._unsent.setdefault(sender, []).append(refusal(request))
            return
        raft = self._shard.raft
        is_for_another = raft.leader is None or (request.term and request.term != raft.term)
        if is_for_another or not (request.is_internal or self._has_slots(request)):
            self._peers.send_answer(sender, refusal(request))
            return
        if request.database < 0 or request.protocol not in (2, 3):
            raise FrameError("a request of a session that cannot be")
        guest = self._proxies.sessions.get((sender, request.session))
        if guest in self._proxies.unanswered:
            # Its node gave up on what it asked before (a broken network had held that back): so its answer is nobody's.
            self._proxies.close(sender, request.session)
        guest = self._proxies.open(sender, request.session)
        commands, packed = _commands_of(request, guest.parser)
        guest.arrival = next(self._desk.moments)
        guest.map_version = self._slot_map.version
        guest.database = request.database
        if guest.protocol != request.protocol:
            guest.set_protocol(request.protocol)
        guest.written[request.group] = max(guest.written.get(request.group, 0), request.write_index)
        guest.wait_token, guest.wait_began_ms = request.token, request.began_ms
        if not guest.plain:
            guest.set_reply_mode(ReplyMode.ON)
        self._proxies.unanswered[guest] = (sender, request)
        self._desk.outgoing[guest] = None
        if request.is_internal:
            self._forwarding.add_internal(guest, commands, packed)
        elif request.transaction:
            try:
                # The other node may have heard earlier of the level that allows them.
                queued = [(_checked_forwarded(self._node.table.lookup_forwarded(argv)), argv) for argv in commands]
                self._admission.admit_queue([command for command, _ in queued])
            except CommandError as error:
                self._watches.unwatch(guest)
                guest.reply(errors.exec_aborted_by(error))
            else:
                guest.begin_multi(queued)
                if self._pause.in_force:  # the router puts it off, as it does with single commands
                    self._turns.begin()
                    self._router.route(guest, [AGAIN], None, self._leadership.permission())
                else:
                    guest.reply(self._exec.execute(guest, self._leadership.permission()))
        else:
            self._turns.begin()
            self._router.route(guest, commands, packed, self._leadership.permission())

    def _has_slots(self, request: Request) -> bool:
        """Whether this shard owns all slots of a request. A sender with the current epoch knows the shard's slots,
        except those that are moving; a command without keys concerns all of them, and so do SORT's patterns."""
        ownership, closed = self._shard.keyspace.ownership, self._shard.closed
        if ownership is None and not closed:
            return True
        if ownership is not None and not ownership.leaving and not closed and request.epoch >= ownership.epoch:
            return True
        for argv in RequestParser(NO_LIMITS).feed(request.commands):
            try:
                command = self._node.table.lookup_forwarded(argv)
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
            if not self._shard.takes(slots):
                return False
        return True

    def _knows_slots(self, request: Request) -> bool:
        """Whether the sender of a request knows which slots this shard has, and none is about to leave."""
        ownership = self._shard.keyspace.ownership
        return not self._shard.closed and (ownership is None or ownership.is_known_by(request.epoch))

    def is_outdated(self, guest: Session) -> bool:
        """Whether a guest has a request whose sender takes the shard's slots for others than they are now."""
        return guest in self._proxies.unanswered and not self._knows_slots(self._proxies.unanswered[guest][1])

    def on_interrupt(self, sender: NodeId, interrupt: Interrupt) -> None:
        """The wait of a guest's command shall end early, if it has not ended."""
        guest = self._proxies.sessions.get((sender, interrupt.session))
        if (
            guest is not None
            and guest in self._proxies.unanswered
            and self._proxies.unanswered[guest][1].number == interrupt.number
        ):
            if _is_paused(guest):
                self._proxies.refuse(guest)  # its wait has not begun, so its own node ends it
            else:
                end_early(self._desk, guest, by_error=interrupt.by_error)

    def on_link_opened(self, peer: NodeId) -> None:
        """A node can be answered again: what it has asked meanwhile was not executed."""
        for answer in self._unsent.pop(peer, ()):
            self._peers.send_answer(peer, answer)

    def on_link_lost(self, sender: NodeId) -> None:
        """No more comes from a node: its sessions are as good as gone."""
        self._unsent.pop(sender, None)
        for node, number in [place for place in self._proxies.sessions if place[0] == sender]:
            self._proxies.close(node, number)

    def on_leadership_lost(self) -> None:
        """This node has lost leadership. Finished answers are still sent, and so is the outcome of writes and waits
        once the log shows it. For other requests, their nodes are told that nothing was begun, or notice that they must
        stop waiting."""
        for sender, number in list(self._proxies.sessions):
            guest = self._proxies.sessions[sender, number]
            asked = self._proxies.unanswered.get(guest)
            if asked is not None and (
                self._proxies.is_done(guest) or guest.segments or self._blocking.follows(asked[1].token)
            ):
                continue
            # A guest that still has its queue has not begun its EXEC, whatever it waits for.
            is_held = _is_paused(guest) or guest.multi is not None or self._forwarding.is_held(guest)
            if asked is not None and is_held and not guest.out:
                self._peers.send_answer(sender, refusal(asked[1]))
            self._proxies.close(sender, number)


def _checked_forwarded(command: Command) -> Command:
    """A command of a forwarded transaction, if it may run here. Older versions also forward session commands. Ignoring
    these is harmless, but a command that concerns a node was meant for the sender. Raises CommandError."""
    if command.needs_leader or "admin" not in command.flags:
        return command
    raise CommandError(f"ERR '{command.name}' concerns the node that was asked, which is to run a newer version first")
