"""Scatter-gather for commands that span several shards.

Redis's command tips (`request_policy`, `response_policy`) declare how to split a command and merge its replies. Each
sub-request runs in an internal sub-session and takes the normal path to its shard's leader, while the client waits.
Sub-requests run concurrently. Each is atomic, but the command as a whole is not: other clients may see it partly
applied.

For example, with a and c in one shard and b in another, `MGET a b c` becomes `MGET a c` and `MGET b`.

| policy | split | reply |
|---|---|---|
| `multi_shard` | by key | in key order |
| `all_shards`, `all_nodes` | same command on every shard | concatenated |
| `agg_sum`, `agg_min`, `agg_logical_and` | | sum, minimum, logical AND |
| `all_succeeded` | | any one, since all are equal |
| `one_succeeded` | | any success; otherwise an error, preferably not NOTBUSY |

An all-shard command is repeated if slots moved meanwhile, since the destination may have received keys or function
libraries that no sub-request covered. If the repeat would be rejected (FUNCTION LOAD), the client gets the first reply.

The first error becomes the reply. However, a write that may have been applied to some shards returns UNKNOWN if another
shard has no leader or is blocked by a script.

Transactions and commands that depend on all their keys at once (MSETNX) cannot be split. See `scan` for SCAN, and
`pipeline_batcher` for pipelines of single-key commands.

Invariant: a session has at most one command here and is blocked meanwhile.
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
"""Merges the encoded replies of all sub-requests into one."""
ERRORS = (b"-", b"!")
BUSY = b"-BUSY "
NOT_EXECUTED = (b"-CLUSTERDOWN ", BUSY)
"""Error prefixes of a sub-request that did not execute, for lack of a leader or because of a busy script."""
NOT_BUSY = b"-NOTBUSY "
PARTLY_BUSY = b"-UNKNOWN a shard is busy running a script: the write may have been applied to other shards\r\n"


class Share(NamedTuple):
    """The part of a command that one shard executes."""

    place: int
    """The shard index."""
    argv: list[bytes]


class Again(NamedTuple):
    """Describes how to repeat an all-shard command."""

    argv: list[bytes]
    places: Callable[[Session], Sequence[int]] | None
    """Returns the shards to repeat it on, keeping the first reply. None to reroute the command from scratch."""


class _Spread(NamedTuple):
    session: Session
    parts: list[Session]
    put_together: PutTogether
    again: Again | None
    """How to repeat the command if slots move while it runs."""
    map_version: int


class Spreads:
    """Tracks a node's in-flight multi-shard commands."""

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
        """Dispatch a command's sub-requests and block the session until they finish. `again` is set for all-shard
        commands."""

        def reply(replies: list[bytes]) -> bytes:
            done = [each for each in replies if not each.startswith(ERRORS)]
            command.passed_calls -= max(0, len(done) - 1)  # count the sub-requests as one call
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
            packed = pack_all(share)  # lets writes be batched with other clients'
            side.router.route(part, share, packed, permission)

    def _part(self, session: Session, place: int) -> Session:
        desk = self._desk
        part = new_part(desk, self._node.steady_ms)
        part.stand_in_for(session, place, self._slot_map.version)
        desk.parts[part.id] = part
        return part

    def answer_finished(self) -> None:
        """Reply to the sessions whose sub-requests have all finished."""
        desk = self._desk
        for spread in self.under_way[::-1]:  # complete nested requests before their parents
            if any(part.killed for part in spread.parts):  # output buffer limit exceeded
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
        """Whether the combined replies exceed the reply limit, which only reads can do."""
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
        # A shard that received the library through a migration refuses to load it again.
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
    """Create a sub-session, which acts on behalf of a client (`Session.stand_in_for`)."""
    return Session(desk.new_id(), "", "", RequestParser(NO_LIMITS), steady_ms)


def is_done(part: Session) -> bool:
    """Whether a sub-session has all its replies."""
    return bool(part.out) and part.blocked is None and not part.segments and not part.backlog


def join_replies(desk: Desk, session: Session, replies: list[bytes]) -> bytes:
    """Concatenate a pipeline's replies. For a client that is disconnected on leader loss, stop after the first reply
    that reports one."""
    data = b"".join(replies)
    if not desk.hangs_up_on(session) or not mentions_lost_leader(data):
        return data
    lost = next((number for number, each in enumerate(replies, 1) if ends_with_lost_leader(each)), None)
    return b"".join(replies[:lost])


# Reply mergers.


def any_of(replies: list[bytes]) -> bytes:
    """Any of the replies: all are the same."""
    return replies[0]


def total(replies: list[bytes]) -> bytes:
    """Sum integer replies."""
    return b":%d\r\n" % sum(int(reply[1:]) for reply in replies)


def least(replies: list[bytes]) -> bytes:
    """Return the minimum of integer replies, element-wise for arrays."""
    if elements.is_array(replies[0]):
        columns = zip(*map(elements.elements, replies), strict=True)
        return elements.array([least(list(column)) for column in columns])
    return b":%d\r\n" % min(int(reply[1:]) for reply in replies)


def joined(replies: list[bytes]) -> bytes:
    """Concatenate array replies."""
    return elements.array([each for reply in replies for each in elements.elements(reply)])


POLICIES: dict[str, PutTogether] = {
    "agg_sum": total, "agg_min": least, "agg_logical_and": least, "all_succeeded": any_of
}  # fmt: skip


def _policy(command: Command, kind: str) -> str:
    return next((tip.partition(":")[2] for tip in command.tips if tip.startswith(kind)), "")


def for_all(command: Command) -> PutTogether | None:
    """Return the reply merger for a keyless command that every shard must execute; otherwise None."""
    if command.kind is Kind.SESSION and command.traits.isdisjoint((MAY_WAIT, FOR_LEADER)):
        return None
    if _policy(command, "request_policy") not in ("all_shards", "all_nodes"):
        return None
    return POLICIES.get(_policy(command, "response_policy"), joined)


def is_for_all(command: Command) -> bool:
    """Whether a command spans all shards, whether or not it can be split."""
    return not command.has_keys and (bool(command.traits & {IN_ONE_SHARD, SCANS}) or for_all(command) is not None)


def by_keys(
    command: Command, argv: list[bytes], place_of: Callable[[bytes], int]
) -> tuple[list[Share], PutTogether] | None:
    """Split a multi-key command by shard. Returns the sub-requests and reply merger, or None if it cannot be split.
    Raises CommandError for a missing argument, before any shard executes."""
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
