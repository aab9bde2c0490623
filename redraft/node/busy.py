"""What clients are told while a script runs that takes too long (Redis: busy-reply-threshold).

Theory. A script runs within a tick, and nothing else does. But it says now and then that it is at work (`step`), and
when it has taken too long the server looks at its sockets from there: clients are answered BUSY, and may end the
script, or the node. Only their sessions are touched, nothing else of the node. A client that is owed something, or has
sent what is still to be looked at, waits: replies stay in order.

Other nodes hear nothing from this one meanwhile, and its pulse excuses it as it does for any long command (`liveness`).
That ends when a node has stood still for `node-stall-timeout`; a script that is at work does not stand still.
Forwarded commands wait for the script's end; only SCRIPT KILL and FUNCTION KILL take effect earlier (`overhear`).

A node that is to stop lets scripts come to their end, but not those that have taken long, nor any where SHUTDOWN NOSAVE
was said. Such a script has no effect, though it may have written (`gives_up`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from redraft.commands.traits import EXECUTES_QUEUE, NOT_QUEUED, SAVES_FIRST, WATCHES
from redraft.errors import CommandError
from redraft.node.session import Session
from redraft.resp.reply import Map
from redraft.shard.entry import pack

if TYPE_CHECKING:
    from redraft.clock import Clock
    from redraft.commands.command import Command
    from redraft.commands.table import CommandTable
    from redraft.ids import NodeId
    from redraft.node.admission import Admission
    from redraft.node.desk import Desk
    from redraft.node.links import IncomingLink
    from redraft.node.liveness import Liveness
    from redraft.settings import Settings

BUSY = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
KILLED = "ERR Script killed by user with SCRIPT KILL..."
GIVEN_UP = "CLUSTERDOWN the script was ended, since its node stops"
NOT_BUSY = "NOTBUSY No scripts in execution right now."
FUNCTION_BUSY = "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
UNKILLABLE = (
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script"
    " termination or kill the server in a hard way using the SHUTDOWN NOSAVE command."
)
_KILLS = pack((b"SCRIPT", b"KILL")), pack((b"FUNCTION", b"KILL"))
PATIENCE_NS = 1_000_000_000
"""A node that is to stop ends a script that has taken so long."""
LOOK_NS = 10_000_000
"""How often the sockets are polled while a script takes long."""


class RunsCommands(Protocol):
    """Executes the commands that concern their session or the node."""

    def session_reply(self, session: Session, command: Command, argv: list[bytes], permission: None) -> Any: ...

    def refuse(self, session: Session, argv: list[bytes], error: CommandError) -> CommandError: ...


class Host(Protocol):
    """What this module needs from the node."""

    admission: Admission
    clock: Clock
    desk: Desk
    liveness: Liveness
    settings: Settings
    table: CommandTable

    @property
    def router(self) -> RunsCommands: ...

    @property
    def shutdown_requested(self) -> object: ...


def _no() -> bool:
    return False


class Busy:
    """The script that runs at one node, if one does."""

    def __init__(self, node: Host) -> None:
        self._node = node
        self.look: Callable[[], None] = lambda: None
        """Polls the clients' sockets and hands their input to `receive`; the server sets it."""
        self.caller = 0
        """The id of the client whose command was looked at last. If that command is a script which only reads, it runs
        at once, and commands that the client has sent behind it are still to be looked at."""
        self._has_written: Callable[[], bool] | None = None
        self._call: list[bytes] = []
        self._is_read = False
        self._killed = False
        self._verdicts: dict[tuple[NodeId, int, int], CommandError | None] = {}
        """The replies to other nodes' requests to end the script: these requests are executed when the script has
        ended."""
        self._stops = False
        """Whether the node is about to stop."""
        self.gives_up = False
        """Whether the node has stopped waiting for scripts. A script that ends after that must have no effect."""
        self._began_ns = self._next_look_ns = self._progressed_ns = 0

    def begin(self, call: list[bytes], has_written: Callable[[], bool] | None = None) -> None:
        """A script begins with a client's `call`. `has_written` is None for a read-only script."""
        self._call = call
        self._is_read = has_written is None
        self._has_written = has_written or _no
        self._killed = False
        self._began_ns = 0

    def end(self) -> None:
        """The script has ended."""
        self._has_written = None

    def step(self) -> None:
        """The script is at work. Raises CommandError when it is to end."""
        if self._has_written is None:
            return  # a library is loaded, which may not take long anyway
        now_ns = self._node.clock.monotonic_ns()
        if not self._began_ns:  # about a millisecond ago; most scripts have ended by then
            self._began_ns = self._progressed_ns = now_ns
            self._verdicts.clear()
            threshold_ms = self._node.settings.busy_reply_threshold
            self._next_look_ns = now_ns + threshold_ms * 1_000_000 if threshold_ms else 1 << 63
        if now_ns - self._progressed_ns >= self._node.settings.node_stall_timeout * 500_000:
            self._progressed_ns = now_ns
            self._node.liveness.on_progress()
        if now_ns >= self._next_look_ns:
            self.look()
            self._next_look_ns = self._node.clock.monotonic_ns() + LOOK_NS
        if self._stops and now_ns - self._began_ns >= PATIENCE_NS:
            self.gives_up = True
        if self.gives_up:
            raise CommandError(GIVEN_UP)
        if self._killed:
            raise CommandError(KILLED)

    def stop(self) -> None:
        """The node is to stop; called by a signal's handler, also while a script runs."""
        self._stops = True

    def _refusal(self) -> str:
        return FUNCTION_BUSY if self._runs_function() else BUSY

    def _runs_function(self) -> bool:
        return self._call[0][:1] in b"fF"

    def running(self) -> Map | None:
        """What FUNCTION STATS reports about the running function. Raises CommandError if an EVAL script is running."""
        if self._has_written is None:
            return None
        if not self._runs_function():
            raise CommandError(BUSY)
        took_ms = (self._node.clock.monotonic_ns() - self._began_ns) // 1_000_000
        return Map([(b"name", self._call[1]), (b"command", self._call), (b"duration_ms", took_ms)])

    def overhear(self, link: IncomingLink, data: bytes) -> None:
        """Look for a request to kill the script in bytes from another node. The bytes are received properly once the
        script has ended. Raises FrameError."""
        for request in link.new_requests(data):
            key = (link.peer, request.session, request.number)
            words = request.commands.upper()
            if words not in _KILLS or key in self._verdicts:
                continue
            try:
                self.kill(is_function=words == _KILLS[1])
                self._verdicts[key] = None
            except CommandError as error:
                self._verdicts[key] = error

    def kill_for_guest(self, *, is_function: bool) -> None:
        """As `kill`, for a client of another node, whose request may have been overheard. Raises CommandError."""
        if not self._verdicts:
            self.kill(is_function=is_function)
        elif (error := self._verdicts.pop(next(iter(self._verdicts)))) is not None:
            raise error

    def kill(self, *, is_function: bool) -> None:
        """SCRIPT KILL and FUNCTION KILL. Raises CommandError."""
        if self._has_written is None:
            raise CommandError(NOT_BUSY)
        if self._runs_function() != is_function:
            raise CommandError(self._refusal())
        if self._has_written():
            raise CommandError(UNKILLABLE)
        self._killed = True

    def may_read(self, session: Session) -> bool:
        """Whether a client's socket may be read now: it is owed no earlier reply, so an answer would be in order."""
        has_pending = session.is_owed() or session.blocked is not None or session.out
        return session.link is None and not has_pending and not (self._is_read and session.id == self.caller)

    def receive(self, session: Session, data: bytes) -> None:
        """Answer what a client has sent while the script runs; `may_read` must hold for it."""
        parser = session.parser
        commands = parser.feed(data)
        while True:
            for argv in commands:
                self._answer(session, argv)
            if not parser.waiting:
                break
            commands = parser.feed(b"")
        parser.packed = None
        if parser.error is not None:
            session.refuse_protocol()
        self._node.desk.outgoing[session] = None

    @staticmethod
    def _is_allowed(session: Session, command: Command, argv: list[bytes]) -> bool:
        if "allow_busy" not in command.flags or {WATCHES, EXECUTES_QUEUE} & command.traits:
            return False
        if session.multi is not None and NOT_QUEUED not in command.traits:
            return False
        return SAVES_FIRST not in command.traits or b"nosave" in [word.lower() for word in argv]

    def _answer(self, session: Session, argv: list[bytes]) -> None:
        node = self._node
        try:
            command = node.table.lookup(argv)
            node.admission.admit(session, command, argv)
            if not self._is_allowed(session, command, argv):
                raise CommandError(self._refusal())
        except CommandError as error:
            session.reply(node.router.refuse(session, argv, error))
            return
        session.reply(node.router.session_reply(session, command, argv, None))
        if node.shutdown_requested is not None:
            self.gives_up = True
