"""The scripts that one node has seen, whatever shard they were called for.

To a client a node is a Redis: once a node has been sent a script, libraries count on calling it there by its SHA-1.
But a logged script (`keyspace.library`) is known only to its own shard, and a read-only script is in no log. So each
node also keeps every source from the moment it receives it: the next command of the same pipeline may call it, for
another shard.

* If a shard that this node leads does not know a script, the node's own copy is used.
* The first call by SHA-1 that it passes on to each leader of a shard takes the source along.

SCRIPT FLUSH of any shard forgets all.

What this leaves out: what clients have sent to other nodes, and calls in transactions that are passed on. These are
answered NOSCRIPT, and libraries send the source then, as to another node of a Redis Cluster.
"""

from __future__ import annotations

from redraft.commands.command import Command, Kind
from redraft.commands.traits import CARRIES_SCRIPT, NAMES_SCRIPT
from redraft.ids import GroupId, Term
from redraft.keyspace.library import ScriptCache, sha1
from redraft.node.base.state import NodeState, ShardState
from redraft.shard.shard import Shard

MAX_SEEN_SCRIPTS = 10_000


class SeenScripts:
    """The sources by SHA-1; the oldest are forgotten when they are too many."""

    def __init__(self, node: NodeState[ShardState]) -> None:
        self._node = node
        self._cache = ScriptCache({}, MAX_SEEN_SCRIPTS)
        self._flushes: dict[GroupId, int] = {}
        """How often each shard has forgotten its scripts, when this was last looked at."""
        self._sent_in_term: dict[tuple[GroupId, str], Term] = {}
        """Which shards' leaders were sent which scripts, and in which term: the next one may not know them."""

    def look_at(self, command: Command, argv: list[bytes]) -> None:
        """A client has sent a command about scripts, which may have the source of one."""
        if CARRIES_SCRIPT in command.traits and len(argv) > 1:
            self.put(sha1(argv[1]), argv[1])

    def put(self, sha: str, source: bytes) -> None:
        """A script was run here, or loaded."""
        self._follow_flushes()
        if self._cache.add(sha, source):
            self._sent_in_term.clear()

    def maybe_get(self, sha: str) -> bytes | None:
        """The source of a script, if it is known."""
        self._follow_flushes()
        return self._cache.sources.get(sha)

    def passed_on(self, shard: Shard, command: Command, argv: list[bytes]) -> list[bytes]:
        """The command to forward to a shard's leader: EVALSHA becomes EVAL if the leader may lack the script."""
        if NAMES_SCRIPT not in command.traits:
            return argv
        sha = argv[1].lower().decode("latin-1")
        if sha in shard.keyspace.library.scripts or self._sent_in_term.get((shard.group, sha)) == shard.raft.term:
            return argv
        source = self.maybe_get(sha)
        if source is None:
            return argv
        self._sent_in_term[shard.group, sha] = shard.raft.term
        return [b"EVAL_RO" if command.kind is Kind.DATA_READ else b"EVAL", source, *argv[2:]]

    def _follow_flushes(self) -> None:
        before = self._flushes
        for side in self._node.sides:
            group, flushes = side.shard.group, side.shard.keyspace.library.flushes
            if flushes > before.setdefault(group, flushes):
                before[group] = flushes
                self._cache = ScriptCache({}, MAX_SEEN_SCRIPTS)
                self._sent_in_term.clear()
