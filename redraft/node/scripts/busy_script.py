"""What clients are told while a script runs that takes too long (Redis: busy-reply-threshold).

Theory. A script runs within a tick, and nothing else does. But it says now and then that it is at work (`step`), and
when it has taken too long the server looks at its sockets from there: clients are answered BUSY, and may end the
script, or the node. Only their sessions are touched, nothing else of the node. A client that is owed something, or has
sent what is still to be looked at, waits: replies stay in order.

Raft messages wait meanwhile, and the node's pulse excuses it as it does for any long command (`liveness`). That ends
when a node has made no progress for `node-stall-timeout`; a running script counts as progress. Commands that other
nodes forward are answered like those of local clients (`busy_responder`).

A node that is to stop lets scripts come to their end, but not those that have taken long, nor any where SHUTDOWN NOSAVE
was said. Such a script has no effect, though it may have written (`gives_up`).
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.errors import CommandError
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.session import Session
from redraft.node.transport.liveness import Liveness
from redraft.resp.reply import Map

BUSY = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
KILLED = "ERR Script killed by user with SCRIPT KILL..."
GIVEN_UP = "CLUSTERDOWN the script was ended, since its node stops"
NOT_BUSY = "NOTBUSY No scripts in execution right now."
FUNCTION_BUSY = "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
UNKILLABLE = (
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script"
    " termination or kill the server in a hard way using the SHUTDOWN NOSAVE command."
)
PATIENCE_NS = 1_000_000_000
"""A node that is to stop ends a script that has taken so long."""
LOOK_NS = 10_000_000
"""How often the sockets are polled while a script takes long."""


def is_kill(argv: list[bytes]) -> bool:
    """Whether a forwarded command is SCRIPT KILL or FUNCTION KILL."""
    return len(argv) == 2 and argv[0].lower() in (b"script", b"function") and argv[1].lower() == b"kill"


def names_function(argv: list[bytes]) -> bool:
    """Whether a scripting command concerns a function (FCALL, FUNCTION) rather than a script."""
    return argv[0][:1] in b"fF"


def _no() -> bool:
    return False


class Busy:
    """The script that runs at one node, if one does."""

    def __init__(self, node: NodeState[ShardState], liveness: Liveness) -> None:
        self._node = node
        self._liveness = liveness
        self.look: Callable[[], None] = lambda: None
        """Polls the clients' sockets and hands their input to `receive`; the server sets it."""
        self.caller = 0
        """The id of the client whose command was looked at last. If that command is a script which only reads, it runs
        at once, and commands that the client has sent behind it are still to be looked at."""
        self._has_written: Callable[[], bool] | None = None
        self._call: list[bytes] = []
        self.is_read_only = False
        self._killed = False
        self._stops = False
        """Whether the node is about to stop."""
        self.gives_up = False
        """Whether the node has stopped waiting for scripts. A script that ends after that must have no effect."""
        self._began_ns = self._next_look_ns = self._progressed_ns = 0

    def begin(self, call: list[bytes], has_written: Callable[[], bool] | None = None) -> None:
        """A script begins with a client's `call`. `has_written` is None for a read-only script."""
        self._call = call
        self.is_read_only = has_written is None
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
            threshold_ms = self._node.settings.busy_reply_threshold
            self._next_look_ns = now_ns + threshold_ms * 1_000_000 if threshold_ms else 1 << 63
        if now_ns - self._progressed_ns >= self._node.settings.node_stall_timeout * 500_000:
            self._progressed_ns = now_ns
            self._liveness.on_progress()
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

    @property
    def is_running(self) -> bool:
        """Whether a script is running."""
        return self._has_written is not None

    def refusal(self) -> str:
        """The BUSY error for the running script."""
        return FUNCTION_BUSY if self._runs_function() else BUSY

    def _runs_function(self) -> bool:
        return names_function(self._call)

    def running(self) -> Map | None:
        """What FUNCTION STATS reports about the running function. Raises CommandError if an EVAL script is running."""
        if self._has_written is None:
            return None
        if not self._runs_function():
            raise CommandError(BUSY)
        took_ms = (self._node.clock.monotonic_ns() - self._began_ns) // 1_000_000
        return Map([(b"name", self._call[1]), (b"command", self._call), (b"duration_ms", took_ms)])

    def kill(self, *, is_function: bool) -> None:
        """SCRIPT KILL and FUNCTION KILL. Raises CommandError."""
        if self._has_written is None:
            raise CommandError(NOT_BUSY)
        if self._runs_function() != is_function:
            raise CommandError(self.refusal())
        if self._has_written():
            raise CommandError(UNKILLABLE)
        self._killed = True

    def may_read(self, session: Session) -> bool:
        """Whether a client's socket may be read now: it is owed no earlier reply, so an answer would be in order."""
        has_pending = session.is_owed() or session.blocked is not None or session.out
        return session.link is None and not has_pending and not (self.is_read_only and session.id == self.caller)
