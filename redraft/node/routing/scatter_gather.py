"""Commands that concern several shards: each shard does its share, and one reply is made of theirs.

Theory. Redis declares with each command how it can be divided, and how its reply is put together (the command tips
`request_policy` and `response_policy`). A share is done for a *part*: a session of this node's own, in the place of the
client's, which waits meanwhile. So a share goes the way of any command, to whoever leads its shard. The shares are done
side by side, and each is atomic by itself, but not all together: another client may see one done and another not yet.

Example. `MGET a b c`, with a and c in one shard and b in another: `MGET a c` and `MGET b` are answered, and of the two
arrays one is made.

| policy | divided | the reply |
|---|---|---|
| `multi_shard` | by its keys | in the order of the keys |
| `all_shards`, `all_nodes` | the same for all shards | all together |
| `agg_sum`, `agg_min`, `agg_logical_and` | | the sum, the least, whether all say 1 |
| `all_succeeded` | | that of any, since all are the same |
| `one_succeeded` | | that of one which has not failed; else an error other than NOTBUSY, if there is one |

A pipeline of commands with one key each is divided by `pools`.

What concerns all shards is done once more if slots went to another shard meanwhile: that one has keys by then which
no share was about, or libraries of functions that were not loaded or deleted there. Where it would be refused the
second time (FUNCTION LOAD), the client is answered as for the first.

The first error counts, where there is one; but a write that some shards have done, or may have done, is answered
UNKNOWN where another shard has no leader or is blocked by a script.

A command whose outcome depends on all its keys at once cannot be divided (MSETNX), nor can what belongs to a
transaction; SCAN goes from shard to shard by its cursor, which begins with a slot.

Invariant: a session has at most one command here, and is blocked meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.traits import FOR_LEADER, IN_ONE_SHARD, MAY_WAIT, SCANS
from redraft.errors import CommandError
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.node.clients.unknown_outcome import ends_with_lost_leader, mentions_lost_leader
from redraft.node.replica.proxy_sessions import NO_LIMITS
from redraft.node.shards.context import Side
from redraft.resp import elements
from redraft.resp.budget import TOO_LARGE
from redraft.resp.encoder import encode
from redraft.resp.parser import RequestParser
from redraft.shard.entry import pack_all
from redraft.shard.shard import UNKNOWN_OUTCOME

PutTogether = Callable[[list[bytes]], bytes]
"""Makes one encoded reply of the encoded replies of all shares."""
ERRORS = (b"-", b"!")
BUSY = b"-BUSY "
NOT_EXECUTED = (b"-CLUSTERDOWN ", BUSY)
"""Begins the answer to a share that was not done for want of a leader, or because a script blocks it."""
NOT_BUSY = b"-NOTBUSY "
PARTLY_BUSY = b"-UNKNOWN a shard is busy running a script: the write may have been applied to other shards\r\n"


class Share(NamedTuple):
    """What one shard does of a command."""

    place: int
    """The position of that shard's side."""
    argv: list[bytes]


class Again(NamedTuple):
    """How a command that concerns all shards is done once more."""

    argv: list[bytes]
    places: Callable[[Session], Sequence[int]] | None
    """Returns the shards that repeat it, if the client gets the first answer; None if it is routed anew."""


class _Spread(NamedTuple):
    session: Session
    parts: list[Session]
    put_together: PutTogether
    again: Again | None
    """What is done if slots went to another shard meanwhile."""
    map_version: int


class Spreads:
    """The commands of one node's clients that several shards are at work on."""

    def __init__(self, node: NodeState[Side], desk: Desk, limits: MemoryLimits, slot_map: SlotMap) -> None:
        self._node = node
        self._desk = desk
        self._limits = limits
        self._slot_map = slot_map
        self.under_way: list[_Spread] = []

    def begin(
        self,
        session: Session,
        command: Command,
        shares: list[Share],
        put_together: PutTogether,
        *,
        again: Again | None,
    ) -> None:
        """Have shards do their shares of a session's command; it does nothing else until they are done. `again` is for
        a command that concerns all shards."""

        def reply(replies: list[bytes]) -> bytes:
            done = [each for each in replies if not each.startswith(ERRORS)]
            command.passed_calls -= max(0, len(done) - 1)  # for the client it was one call
            if _policy(command, "response_policy") == "one_succeeded":
                return (done or [each for each in replies if not each.startswith(NOT_BUSY)] or replies)[0]
            error = next((each for each in replies if each.startswith(ERRORS)), None)
            if error is None:
                return put_together(replies)
            is_done_in_part = any(not each.startswith(NOT_EXECUTED) for each in replies)
            if command.kind is Kind.DATA_WRITE and is_done_in_part and error.startswith(BUSY):
                return PARTLY_BUSY
            if command.kind is Kind.DATA_WRITE and is_done_in_part and ends_with_lost_leader(error):
                return encode(CommandError(UNKNOWN_OUTCOME), 2)
            return error

        self._begin(session, {share.place: [share.argv] for share in shares}, reply, again)

    def _begin(
        self,
        session: Session,
        commands: dict[int, list[list[bytes]]],
        put_together: PutTogether,
        again: Again | None = None,
    ) -> None:
        parts = [self._part(session, place) for place in commands]
        spread = _Spread(session, parts, put_together, again, self._slot_map.version)
        self._desk.block(session, Blocked("leader", on_cancel=lambda: self._end(spread)))
        self.under_way.append(spread)
        for part, share in zip(spread.parts, commands.values(), strict=True):
            side = self._node.sides[part.side]
            side.stir()
            permission = side.leadership.standing or side.leadership.permission()
            packed = pack_all(share)  # so writes go with those of other clients
            side.router.route(part, share, packed, permission)

    def _part(self, session: Session, place: int) -> Session:
        desk = self._desk
        part = new_part(desk, self._node.steady_ms)
        part.stand_in_for(session, place, self._slot_map.version)
        desk.parts[part.id] = part
        return part

    def answer_finished(self) -> None:
        """Answer those whose shares are all done."""
        desk = self._desk
        for spread in self.under_way[::-1]:  # a share that was divided again comes before what it is a share of
            if any(part.killed for part in spread.parts):  # it was owed too much
                desk.hang_up(spread.session)
            elif self._is_too_large(spread):
                self._end(spread)
                desk.finish(spread.session, encode(CommandError(TOO_LARGE), 2))
            elif not all(map(is_done, spread.parts)):
                continue
            elif spread.again is not None and spread.map_version != self._slot_map.version:
                if spread.again.places is None or not self._slot_map.is_any_shut():
                    self._begin_again(spread, spread.again)
            else:
                replies = [b"".join(part.out) for part in spread.parts]
                self._end(spread)
                desk.finish(spread.session, spread.put_together(replies))

    def _is_too_large(self, spread: _Spread) -> bool:
        """Whether the replies of several shards together exceed the reply limit. Only those of reads can."""
        size = sum([len(reply) for part in spread.parts for reply in part.out])
        return len(spread.parts) > 1 and self._limits.replies.exceeds_limit(size)

    def _begin_again(self, spread: _Spread, again: Again) -> None:
        replies = [b"".join(part.out) for part in spread.parts]
        self._end(spread)
        if again.places is None:
            spread.session.backlog.appendleft(again.argv)
            self._desk.unblock(spread.session, NO_REPLY)
            return
        done = [each for each in replies if not each.startswith(ERRORS)]
        # A shard that was brought what another one had loaded refuses to load it.
        answer = spread.put_together(done or replies)
        self._begin(
            spread.session, {place: [again.argv] for place in again.places(spread.session)}, lambda _: answer, again
        )

    def _end(self, spread: _Spread) -> None:
        self.under_way.remove(spread)
        for part in spread.parts:
            self._desk.close(part)
            del self._desk.parts[part.id]

    def check(self) -> None:
        """Assert the invariant."""
        sessions = [spread.session for spread in self.under_way]
        assert len(sessions) == len(set(sessions))
        assert all(session.blocked is not None for session in sessions)
        assert {part.id for spread in self.under_way for part in spread.parts} <= self._desk.parts.keys()


def new_part(desk: Desk, steady_ms: int) -> Session:
    """A session without a client, which is to stand in for one (`Session.stand_in_for`)."""
    return Session(desk.new_id(), "", "", RequestParser(NO_LIMITS), steady_ms)


def is_done(part: Session) -> bool:
    """Whether a part has the replies to all of its share."""
    return bool(part.out) and part.blocked is None and not part.segments and not part.backlog


def join_replies(desk: Desk, session: Session, replies: list[bytes]) -> bytes:
    """The replies to a pipeline. For a client that is to be cut off when a leader is lost, they end with the first that
    tells of that."""
    data = b"".join(replies)
    if not desk.hangs_up_on(session) or not mentions_lost_leader(data):
        return data
    lost = next((number for number, each in enumerate(replies, 1) if ends_with_lost_leader(each)), None)
    return b"".join(replies[:lost])


# How replies are put together.


def any_of(replies: list[bytes]) -> bytes:
    """Any of the replies: all are the same."""
    return replies[0]


def total(replies: list[bytes]) -> bytes:
    """The sum of whole numbers."""
    return b":%d\r\n" % sum(int(reply[1:]) for reply in replies)


def least(replies: list[bytes]) -> bytes:
    """The least of whole numbers, or of those that stand at each place of arrays."""
    if elements.is_array(replies[0]):
        columns = zip(*map(elements.elements, replies), strict=True)
        return elements.array([least(list(column)) for column in columns])
    return b":%d\r\n" % min(int(reply[1:]) for reply in replies)


def joined(replies: list[bytes]) -> bytes:
    """The elements of all arrays."""
    return elements.array([each for reply in replies for each in elements.elements(reply)])


POLICIES: dict[str, PutTogether] = {
    "agg_sum": total, "agg_min": least, "agg_logical_and": least, "all_succeeded": any_of
}  # fmt: skip


def _policy(command: Command, kind: str) -> str:
    return next((tip.partition(":")[2] for tip in command.tips if tip.startswith(kind)), "")


def for_all(command: Command) -> PutTogether | None:
    """How the replies of all shards make one, for a command without keys that each of them must execute."""
    if command.kind is Kind.SESSION and command.traits.isdisjoint((MAY_WAIT, FOR_LEADER)):
        return None
    if _policy(command, "request_policy") not in ("all_shards", "all_nodes"):
        return None
    return POLICIES.get(_policy(command, "response_policy"), joined)


def is_for_all(command: Command) -> bool:
    """Whether a command concerns all shards, whether or not it can be divided among them."""
    return not command.has_keys and (bool(command.traits & {IN_ONE_SHARD, SCANS}) or for_all(command) is not None)


def by_keys(
    command: Command, argv: list[bytes], place_of: Callable[[bytes], int]
) -> tuple[list[Share], PutTogether] | None:
    """The shares of a command whose keys lie in several shards, and how one reply is made of theirs; None where it
    cannot be divided. Raises CommandError where a word is lacking, before any shard does its share."""
    policy = _policy(command, "response_policy")
    if _policy(command, "request_policy") != "multi_shard" or policy not in ("", "agg_sum", "all_succeeded"):
        return None
    if (len(argv) - command.first_key) % command.key_step:
        raise errors.wrong_arity(command.name)
    shares: dict[int, Share] = {}
    order: list[int] = []
    for position in command.key_positions(argv):
        place = place_of(argv[position])
        share = shares.setdefault(place, Share(place, [argv[0]]))
        share.argv.extend(argv[position : position + command.key_step])
        order.append(place)
    if policy:
        return list(shares.values()), POLICIES[policy]

    def in_order(replies: list[bytes]) -> bytes:
        found = {place: iter(elements.elements(reply)) for place, reply in zip(shares, replies, strict=True)}
        return elements.array([next(found[place]) for place in order])

    return list(shares.values()), in_order
