"""Where a command is executed: the one place in which that is decided.

Theory. A command that names data is executed by a node that may serve them; which one does, and
whether now, follows from the command's declaration, its session, and what this node knows of who leads. The first row
that fits counts:

| what becomes of it | when |
|---|---|
| `IGNORED`  | its session is about to be closed |
| `REFUSED`  | it may not run (`admission`), and is answered with an error |
| `PAUSED`   | CLIENT PAUSE holds it |
| `LATER`    | something that its session has sent before must be done first |
| `BEHIND`   | it tells of this node's data (INFO), which has yet to apply what the session has written |
| `HERE`     | it concerns its session or this node; or it needs data, and this node may serve them |
| `MOVED`    | with `redirect moved` its client is to ask the leader itself (`redirect`) |
| `HERE`     | MULTI queues it |
| `OWN_DATA` | a read that accepts this node's data, however old (`read-consistency stale`, READONLY) |
| `NO_DATA`  | a script with the flag `allow-stale`, where a leader was waited for in vain; it runs here, without data |
| `INDEX`    | a read from this node's data, once the leader has said how new they must be (`reads`) |
| `LEADER`   | all else is forwarded to the leader (`forwarding`), also reads where the shard's data are not here |

While memory may be full, a session's next command is `LATER` before all else: what is under way decides whether it is
refused.

The router has a fast path for the commands of plain sessions at a node that serves data: they are `HERE`.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import AFTER_REPLIES, AWAITS_LEADER, EXECUTES_QUEUE, IN_PLACE, TELLS_OF_DATA
from redraft.errors import CommandError
from redraft.ids import NO_NODE
from redraft.node.admission.checks import Admission
from redraft.node.admission.redirect import Redirect
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pause import Pause
from redraft.node.clients.scheduler import LOOK_NS, walk_ns
from redraft.node.clients.session import Session
from redraft.node.dispatch.transaction_plan import Queued
from redraft.node.peers.bootstrap import Founding
from redraft.node.replica.memory_quota import Room
from redraft.node.scripts.runner import Scripts
from redraft.node.transport.outbox import Peers
from redraft.slots import key_slot, slots_of


class Where(enum.Enum):
    """Where a command is executed, or why it is not. The table in the module's docstring explains each value."""

    IGNORED = "ignored"
    LATER = "later"
    PAUSED = "paused"
    REFUSED = "refused"
    BEHIND = "behind"
    HERE = "here"
    MOVED = "moved"
    OWN_DATA = "own data"
    NO_DATA = "no data"
    INDEX = "index"
    LEADER = "leader"


class Resolved(NamedTuple):
    """What was found out about a command."""

    where: Where
    command: Command | None = None
    """The command that was called; None where it was not looked up, or there is none."""
    error: CommandError | None = None
    """The answer to one that is refused, or belongs to another node."""


IGNORED = Resolved(Where.IGNORED)
LATER = Resolved(Where.LATER)

HTTP = (b"post", b"host:")
"""Words with which requests of HTTP begin."""


class Resolver:
    """Finds out where commands are executed that come to one node."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        admission: Admission,
        founding: Founding,
        pause: Pause,
        peers: Peers,
        redirect: Redirect,
        room: Room,
        scripts: Scripts,
        slot_map: SlotMap,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._admission = admission
        self._founding = founding
        self._pause = pause
        self._peers = peers
        self._redirect = redirect
        self._room = room
        self._scripts = scripts
        self._slot_map = slot_map

    def resolve(self, session: Session, argv: list[bytes], *, may_serve: bool) -> Resolved:
        """What becomes of a command of a session. `may_serve`: this node has a permission to serve data."""
        node = self._node
        if session.close_after_reply or session.closed:
            return IGNORED
        if session.segments and self._room.may_be_full():
            return LATER
        try:
            # What another node has let pass need not pass here: names and levels are looked at where the client is.
            command = node.table.lookup_forwarded(argv) if session.is_guest else node.table.lookup(argv)
            session.last_command = command
            self._admission.admit(session, command, argv)
        except CommandError as error:
            return Resolved(Where.REFUSED, None, error.with_traceback(None))  # whose frames would hold it in a cycle
        if command.handler is None:  # a container named without a sub-command
            return Resolved(Where.REFUSED, command, errors.wrong_arity(command.name))
        if self._pause.puts_off(command, session):
            return Resolved(Where.PAUSED, command)
        if session.segments and _follows_replies(session, command, argv):
            return LATER
        if session.segments and walk_ns(self._shard.keyspace, session, command, argv) >= LOOK_NS:
            return LATER
        if may_serve or node.loading:
            return Resolved(Where.HERE, command)
        return self._without_permission(session, command, argv)

    def maybe_mistake(self, session: Session, command: Command | None, argv: list[bytes]) -> str | None:
        """The error of a command that nobody knows or that has the wrong number of arguments, which is counted as
        rejected. `command` is what the table has by that very name.

        None for any other, and for what needs more than an answer (EXEC, HTTP) or a closer look (sub-commands that
        exist, names that were changed or are spelled in mixed case).
        """
        table = self._node.table
        if command is None:
            return errors.unknown_command_text(argv) if self.is_unknown(argv[0]) else None
        if command.subcommands:
            return table.maybe_no_subcommand(command, argv) if len(argv) > 1 else None
        if command.accepts(len(argv)) or EXECUTES_QUEUE in command.traits:
            return None
        session.last_command = command
        return table.reject(command)

    def refusals(self, session: Session, commands: list[list[bytes]], start: int, most: int) -> list[str]:
        """The errors of the commands from `start` on, which follow a refusal, as long as `resolve` would refuse them
        too; at most `most`. A refusal changes nothing for the next command, so `admission` is asked once about each."""
        if session.close_after_reply or session.closed or session.is_surplus:
            return []
        by_name = self._node.table.by_name
        texts: list[str] = []
        not_admitted: dict[Command, str] = {}
        unknown: list[bytes] = []  # the last command, if nobody knows it: a flood repeats it
        for position in range(start, min(start + most, len(commands))):
            argv = commands[position]
            if argv == unknown:
                texts.append(texts[-1])
                continue
            command = by_name.get(argv[0])
            unknown = argv if command is None else []
            if (text := self.maybe_mistake(session, command, argv)) is None:
                if command is None or command.subcommands or EXECUTES_QUEUE in command.traits:
                    break
                if command not in not_admitted:
                    try:
                        self._admission.admit(session, command, argv)
                        break
                    except CommandError as error:
                        not_admitted[command] = error.text
                session.last_command, text = command, not_admitted[command]
            texts.append(text)
        return texts

    def redirections(self, session: Session, command: Command, argvs: list[list[bytes]]) -> list[str]:
        """The errors of calls that follow one of `command` that was answered MOVED, as long as they call it too."""
        if command.find_keys is not None or self._accepts_stale(session):
            return []
        by_name, keys = self._node.table.by_name, []
        for argv in argvs:
            if by_name.get(argv[0]) is not command or not command.accepts(len(argv)):
                break
            keys.append(argv[command.first_key])
        return self._redirect.error_texts(slots_of(keys))

    def is_unknown(self, name: bytes) -> bool:
        """Whether a name is that of no command, for clients and guests alike, and needs no more than an error."""
        name = name.lower()
        return name not in HTTP and name not in self._node.table.names

    def _without_permission(self, session: Session, command: Command, argv: list[bytes]) -> Resolved:
        """As `resolve`, at a node that may not serve data: it does not lead, or is not sure that it does."""
        if AWAITS_LEADER in command.traits and session.multi is None and self._redirect.leader() == NO_NODE:
            return Resolved(Where.LEADER, command)
        if not command.needs_leader:
            is_behind = TELLS_OF_DATA in command.traits and session.multi is None and self._lacks_writes_of(session)
            return Resolved(Where.BEHIND if is_behind else Where.HERE, command)
        if (error := self.maybe_moved(session, command, argv)) is not None:
            return Resolved(Where.MOVED, command, error)
        if session.multi is not None:
            return Resolved(Where.HERE, command)
        if command.kind is Kind.DATA_READ and not session.segments and self._shard.is_held:
            if self._may_read_own_data(session, command, argv):
                return Resolved(Where.OWN_DATA, command)
            if self._peers.linked(self._shard.raft.leader_id):
                return Resolved(Where.INDEX, command)
        return Resolved(Where.NO_DATA if self.runs_without_data(command, argv) else Where.LEADER, command)

    def runs_without_data(self, command: Command, argv: list[bytes]) -> bool:
        """Whether a command is a script that runs here while others are refused for want of a leader."""
        return self._state.is_leaderless and self._scripts.allows_stale(command, argv)

    def resolve_queue(self, session: Session, queued: Queued, *, may_serve: bool) -> Resolved:
        """Like `resolve`, for a whole transaction at its EXEC."""
        if may_serve:
            return Resolved(Where.HERE)
        needy = [(command, argv) for command, argv in queued if command.needs_leader]
        if not needy and not session.watches_remotely:
            return Resolved(Where.HERE)
        reads_here = not session.watches_remotely and not self._lacks_writes_of(session)
        if reads_here and all(self._may_read_own_data(session, command, argv) for command, argv in needy):
            return Resolved(Where.OWN_DATA)
        for command, argv in needy:
            if (error := self.maybe_moved(session, command, argv)) is not None:
                return Resolved(Where.MOVED, command, error)
        return Resolved(Where.LEADER)

    def _lacks_writes_of(self, session: Session) -> bool:
        """Whether this node has yet to apply a write that it has acknowledged to a session."""
        shard = self._shard
        return session.written.get(shard.group, 0) > shard.applied.index

    def maybe_moved(self, session: Session, command: Command, argv: list[bytes]) -> CommandError | None:
        """The answer to a command that its client is to send to another node; None if this one shall look after it, as
        it does for nodes that pass commands on."""
        redirect = self._redirect
        is_clients_own = session.whole is None and not session.is_guest
        if not (redirect.applies_to(session) and is_clients_own) or self._may_read_own_data(session, command, argv):
            return None
        error = redirect.maybe_error(command, argv)
        if error is not None:
            session.sent_away_ms = self._node.steady_ms
        return error

    def _accepts_stale(self, session: Session) -> bool:
        return session.reads_stale or self._node.settings.read_consistency == "stale"

    def _may_read_own_data(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Whether a command is a read that accepts stale data. A node that is still founding the cluster serves none,
        since it may have lost its data."""
        if not self._accepts_stale(session) or self._founding.under_way or not self._shard.is_held:
            return False
        return command.kind is Kind.DATA_READ and not command.blocks(argv) and self._has_slots(command, argv)

    def _has_slots(self, command: Command, argv: list[bytes]) -> bool:
        """Whether this node has heard by the shard's log that the slots of a command are the shard's. Before that it
        has a part of their keys, or none."""
        table, shard = self._node.config.table, self._shard
        ownership = shard.keyspace.ownership
        if not table.moves and table.epoch_of(shard.group) <= (1 if ownership is None else ownership.epoch):
            return True
        slots = self._slot_map.slots_by_log(shard)
        try:
            return all(key_slot(argv[position]) in slots for position in command.key_positions(argv))
        except CommandError:
            return True  # it will be refused


def _follows_replies(session: Session, command: Command, argv: list[bytes]) -> bool:
    """Whether a command waits until its session owes nothing. EXEC does so while a write aimed at a watched key is
    under way: it may be the session's own, and may turn out to change nothing."""
    if EXECUTES_QUEUE in command.traits:
        return session.watch_suspect is not None and not session.watch_suspect.applied
    if AFTER_REPLIES in command.traits or IN_PLACE in command.traits:
        return True
    return session.multi is None and command.blocks(argv)
