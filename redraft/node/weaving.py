"""Runs of one command whose keys lie in several shards that this node leads: each executes its share at once.

Theory. What a client sends in a pipeline is mostly one command again and again, and a shard executes a run of those for
little more than a single one (`router`, `batch`). So where the keys are of several shards, each of these takes its
share as a run of its own, and the replies are woven together in the order in which they were asked for. For the client
nothing differs from shards that look at one command after the other: what it sends at once has no order between keys.

What this leaves out: shards that other nodes lead (`spread`), and all that is not a run. When one of the shards loses
its leader, its share is refused rather than begun again, and a client that wants to be cut off then is sent nothing of
the run.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Protocol

from redraft.commands.command import Command, Kind
from redraft.node.session import Segment, Session
from redraft.resp.elements import so_many
from redraft.resp.encoder import ENCODED_OK, encode_each
from redraft.shard.batch import Batch
from redraft.shard.entry import pack

if TYPE_CHECKING:
    from redraft.commands.table import CommandTable
    from redraft.node.leadership import Leadership
    from redraft.node.room import Room
    from redraft.node.turns import Turns
    from redraft.node.watches import Watches
    from redraft.shard.shard import Shard

_SEVERAL = Batch()
"""Stands for the batch of a segment whose replies come from several batches."""


class Side(Protocol):
    """What this module needs from a node's side of a shard."""

    is_visited: bool
    leadership: Leadership
    room: Room
    shard: Shard
    watches: Watches

    def look_at_clock(self) -> None: ...

    def stir(self) -> None: ...


class Host(Protocol):
    """What this module needs from the node."""

    plain: bool
    table: CommandTable
    turns: Turns

    @property
    def sides(self) -> Sequence[Side]: ...


class Woven(Segment):
    """The replies to a run of writes, once all shards have executed their shares."""

    __slots__ = ("_places", "_shares")

    def __init__(self, session: Session, places: list[int]) -> None:
        """`places` has the position of each command's shard."""
        super().__init__(session, _SEVERAL)
        self._places = places
        self._shares: dict[int, Segment] = {}

    def share_of(self, place: int, batch: Batch) -> Segment:
        """What a shard puts its replies into."""
        share = self._shares[place] = Segment(self.session, batch)
        batch.owners.append(share)
        return share

    def comes_together(self) -> bool:
        for share in self._shares.values():
            if share.batch is not None:
                return False
        self.batch = None
        found = [b"".join(share.parts) for share in self._shares.values()]
        size = len(self._places)
        if sum(map(len, found)) == size * len(ENCODED_OK) and b"".join(found) == ENCODED_OK * size:
            self.parts = found
        else:
            count = self._places.count
            replies = {place: so_many(data, count(place)) for place, data in zip(self._shares, found, strict=True)}
            self.parts = weave(self._places, replies)
        return True


def weave(places: list[int], replies: dict[int, list[bytes]]) -> list[bytes]:
    """Merge several shards' replies into the order of the commands; `places` has each command's shard."""
    left: dict[int, Iterator[bytes]] = {place: iter(each) for place, each in replies.items()}
    return [next(left[place]) for place in places]


class Weaving:
    """Divides runs among the shards that this node leads."""

    def __init__(self, node: Host) -> None:
        self._node = node

    def take(self, session: Session, commands: list[list[bytes]], places: list[int]) -> bool:
        """Have the shards in `places` execute a session's commands, if these are a run and this node leads all those
        shards. Returns whether it did."""
        node = self._node
        if not (session.plain and node.plain) or session.is_guest:
            return False
        command = node.table.lookup_run(commands)
        if command is None or command.goes_alone or command.tried:
            return False
        shares: dict[int, list[list[bytes]]] = {}
        for place, argv in zip(places, commands, strict=True):
            if place in shares:
                shares[place].append(argv)
            else:
                shares[place] = [argv]
        for place in shares:
            side = node.sides[place]
            if not side.is_visited:
                side.look_at_clock()
            if (side.leadership.standing or side.leadership.permission()) is None:
                return False
        if command.kind is Kind.DATA_READ:
            return self._read(session, command, shares, places)
        return command.kind is Kind.DATA_WRITE and self._write(session, command, shares, places)

    def _read(
        self, session: Session, command: Command, shares: dict[int, list[list[bytes]]], places: list[int]
    ) -> bool:
        node, database = self._node, session.database
        if session.segments or len(places) > node.turns.next_look(command):
            return False
        for place, argvs in shares.items():
            if node.sides[place].shard.present.finds_due(command, argvs, database):
                return False
        protocol = session.protocol
        replies = {
            place: encode_each(node.sides[place].shard.read(session, command, argvs, database), protocol)
            for place, argvs in shares.items()
        }
        session.out += weave(places, replies)
        session.last_command = command
        return True

    def _write(
        self, session: Session, command: Command, shares: dict[int, list[list[bytes]]], places: list[int]
    ) -> bool:
        node, database = self._node, session.database
        if len(places) > node.turns.most(command):
            return False
        if (
            command.may_change_nothing
            and not session.segments
            and all(node.sides[place].shard.needs_no_entry(command, each, database) for place, each in shares.items())
        ):
            return False
        packed = {place: b"".join([pack(tuple(argv)) for argv in argvs]) for place, argvs in shares.items()}
        for place, data in packed.items():
            side = node.sides[place]
            if side.watches.watchers:
                return False
            if command.denies_oom and side.shard.batch.logged_bytes + len(data) >= side.room.left_bytes:
                return False
        woven = Woven(session, places)
        session.segments.append(woven)
        for place, argvs in shares.items():
            side = node.sides[place]
            side.stir()
            shard = side.shard
            shard.add_writes(woven.share_of(place, shard.batch), command, argvs, database, packed[place])
        session.last_command = command
        return True
