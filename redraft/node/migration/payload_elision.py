"""Keys that a node has already are not sent to it, when slots move between two shards that it holds.

Theory. A split, or a merge, brings keys from one shard to another on the same nodes. The command that carries them
(REDRAFT BULK) names its *origin* before them: the source shard, the recipe (`keyspace.bulk`) and a SHA-256 of the
bytes. Whoever sends the command to a node that holds the source leaves the keys out. That node reads them from its own
replica, and if the digest is right it has the very bytes that were left out. Only then do Raft, or the guests, see the
command. So every log has all of it, as if it had been sent: a restart, a backup or a replica that comes later needs
nothing of the source.

The digest is wrong where one of the keys has changed meanwhile. That is a *miss*, and costs a round trip:

* A follower takes the entries before that one, and refuses the rest as if they had been lost. An entry is abridged only
  the first time that it is sent to a node, so now it comes whole.
* A leader logs the command without keys. It is answered MISSED, and the move brings them with what has changed.

Invariant: no abridged command leaves this module but in a frame that says so.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from hashlib import sha256
from typing import NamedTuple

import msgspec
from msgspec import structs

from redraft.cluster.slot_moves import SlotMove
from redraft.ids import GroupId, Index, NodeId, Term
from redraft.keyspace import bulk
from redraft.keyspace.keyspace import Keyspace
from redraft.node.base.slot_map import place_of
from redraft.node.base.state import NodeState
from redraft.node.shards.context import Side
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Frame, Request
from redraft.raft.messages import AnyMessage, Append, Entry, EntryKind
from redraft.shard.entry import HEADER_BYTES

_HEAD = re.compile(rb"\*8\r\n\$7\r\nREDRAFT\r\n\$4\r\nBULK\r\n(?:\$\d+\r\n-?\d+\r\n){4}\$([1-9]\d{0,9})\r\n")
"""What stands before the origin in a command that has one."""
_ALONE = (1).to_bytes(4, "big")
"""How the header of an entry ends that has one command."""
_NO_KEYS = b"$0\r\n\r\n"
PREPARED_KEYS = 8192
"""How many keys of a shard are indexed by slot at a time (4 ms), before slots move."""


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """Where the keys of a command come from."""

    source: GroupId
    to: GroupId
    recipe: bulk.Recipe
    sha256: bytes


_decode_origin = msgspec.msgpack.Decoder(Origin).decode


class _Named(NamedTuple):
    """An origin where it stands in a command."""

    origin: Origin
    word: bytes
    end: int
    """Where the next argument begins."""


class Abridging:
    """Leaves keys out of one node's frames, and puts them back into those of others."""

    def __init__(self, node: NodeState[Side]) -> None:
        self._node = node
        self._sent: dict[tuple[NodeId, int], tuple[Term, Index]] = {}
        """The last abridged entry that was sent, by receiver and shard."""
        self.spared_bytes = 0
        """What was left out of frames."""
        self.misses = 0
        """How often this node could not make what was left out."""

    def name(self, move: SlotMove, recipe: bulk.Recipe, made: bulk.Bulk, data: bytes) -> bytes:
        """The origin of a bulk that a move has made here, as an argument; `data` is the bulk, encoded."""
        word = msgspec.msgpack.encode(Origin(move.source, move.to, recipe, sha256(data).digest()))
        to = self._node.sides[place_of(move.to)].shard
        if to.is_held:
            to.keyspace.at_hand.add(word, made)
        return word

    def abridge(self, peer: NodeId, frame: Frame) -> Frame:
        """A frame without the keys that its receiver should have."""
        destinations, before = {move.to for move in self._node.config.table.moves.values()}, self.spared_bytes
        raft = [
            (group, self._abridge_append(group, each) if group in destinations and type(each) is Append else each)
            for group, each in frame.raft
        ]
        requests = [
            structs.replace(each, commands=self._abridge(peer, each.commands, 0)) if each.is_internal else each
            for each in frame.requests
        ]
        if self.spared_bytes == before:
            return frame
        return structs.replace(frame, raft=raft, requests=requests, is_abridged=True)

    def _abridge_append(self, group: int, append: Append) -> Append:
        entries = []
        for entry in append.entries:
            place, data = (entry.term, entry.index), entry.data
            if _is_one_command(entry) and place > self._sent.get((append.to, group), (0, 0)):
                data = self._abridge(append.to, data, HEADER_BYTES)
            if data is not entry.data:
                self._sent[append.to, group] = place
            entries.append(structs.replace(entry, data=data))
        return structs.replace(append, entries=entries)

    def _abridge(self, peer: NodeId, data: bytes, start: int) -> bytes:
        """Some bytes that end with a command, which begins at `start`: without its keys, if the peer has them."""
        found = _maybe_origin(data, start)
        if found is None or data.startswith(_NO_KEYS, found.end):
            return data
        origin, _, end = found
        source = self._node.config.table.shards.get(origin.source)
        if source is None or peer not in source.replicas:
            return data
        self.spared_bytes += len(data) - end
        return data[:end]

    def restore(self, frame: Frame) -> Frame:
        """A frame with what was left out of it, as far as this node has that. Raises FrameError."""
        raft = [(group, each) for group, message in frame.raft for each in self._restore_message(message)]
        requests = [self._restore_request(each) if each.is_internal else each for each in frame.requests]
        return structs.replace(frame, raft=raft, requests=requests, is_abridged=False)

    def _restore_message(self, message: AnyMessage) -> Iterator[AnyMessage]:
        if type(message) is not Append:
            yield message
            return
        entries: list[Entry] = []
        for entry in message.entries:
            data = self._maybe_whole(entry.data, HEADER_BYTES) if _is_one_command(entry) else entry.data
            if data is None:
                break
            entries.append(structs.replace(entry, data=data))
        yield structs.replace(message, entries=entries)
        if len(entries) < len(message.entries):
            # Raft refuses an empty Append that follows entries which it lacks. So the leader sends those again at once,
            # and not only after its next heartbeat.
            last = message.entries[-1]
            yield structs.replace(message, prev_index=last.index, prev_term=last.term, entries=[])

    def _restore_request(self, request: Request) -> Request:
        whole = self._maybe_whole(request.commands, 0)
        return structs.replace(request, commands=request.commands + _NO_KEYS if whole is None else whole)

    def _maybe_whole(self, data: bytes, start: int) -> bytes | None:
        """Some bytes as they were before `_abridge`; None at a miss."""
        found = _maybe_origin(data, start)
        if found is None or found.end < len(data):
            return data
        keys = self._maybe_keys(found.origin, found.word)
        if keys is None:
            self.misses += 1
            return None
        return b"".join((data, b"$%d\r\n" % len(keys), keys, b"\r\n"))

    def _maybe_keys(self, origin: Origin, word: bytes) -> bytes | None:
        """The encoded bulk that an origin names, if this node has just that."""
        sides = self._node.sides
        if not all(0 <= place_of(group) < len(sides) for group in (origin.source, origin.to)):
            return None
        at_hand = sides[place_of(origin.to)].shard.keyspace.at_hand
        if (made := at_hand.maybe_bulk(word)) is not None:
            return bulk.encode(made)
        made = _maybe_made(sides[place_of(origin.source)].shard.keyspace, origin.recipe)
        if made is None or sha256(keys := bulk.encode(made)).digest() != origin.sha256:
            return None
        at_hand.add(word, made)
        return keys


def _maybe_made(source: Keyspace, recipe: bulk.Recipe) -> bulk.Bulk | None:
    """What a recipe gives in a keyspace. None during a trial, which will put keys back, and while it would hold the
    node up to find them by slot."""
    if source.trial is not None or source.prepare_slots(PREPARED_KEYS):
        return None
    database = source.by_word().get(recipe.database)
    return None if database is None else bulk.maybe_bulk(database, recipe)


def _is_one_command(entry: Entry) -> bool:
    """Whether an entry holds nothing behind its first command, so that no client has had a part in its bytes."""
    return entry.kind is EntryKind.NORMAL and entry.data.endswith(_ALONE, 0, HEADER_BYTES)


def _maybe_origin(data: bytes, start: int) -> _Named | None:
    """The origin of the command that begins at `start`, if it has one. Raises FrameError."""
    head = _HEAD.match(data, start)
    if head is None:
        return None
    end = head.end() + int(head[1])
    word = data[head.end() : end]
    try:
        return _Named(_decode_origin(word), word, end + len(b"\r\n"))
    except msgspec.MsgspecError as error:
        raise FrameError(f"keys whose origin cannot be read: {error}") from error
