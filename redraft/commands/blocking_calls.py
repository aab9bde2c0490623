"""Describes what a blocking command waits for, and rewrites it for a subset of its keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from redraft.commands import bulk_moves, lists, sorted_set_pops
from redraft.commands.stream_arguments import BLOCKED_COUNT, parse_read_options
from redraft.commands.timeouts import timeout_ms
from redraft.common.integers import INT64_MAX
from redraft.values.list import List
from redraft.values.sorted_set import SortedSet
from redraft.values.stream import Stream

UNLIMITED = INT64_MAX


class BlockingCall(NamedTuple):
    """A parsed blocking command."""

    argv: list[bytes]
    first_key: int
    keys: list[bytes]
    """The awaited keys, in order of priority. They exclude a destination."""
    type_name: bytes
    timeout_ms: int
    demand: int = 1
    """The maximum number of elements that it returns from one key."""
    group: bytes | None = None
    claim_ms: int | None = None
    """The minimum idle time of XREADGROUP CLAIM."""
    has_numkeys: bool = False
    has_destination: bool = False
    pops_left: bool = False
    minimum: int = 1
    """The number of elements below which it takes none and keeps waiting. Only BLMOVEM EXACTLY needs more than one."""
    may_omit_streams: bool = False
    """Whether MAXCOUNT or MAXSIZE may leave a stream out of the reply although it has entries."""

    @property
    def reads_streams(self) -> bool:
        """Whether it is XREAD or XREADGROUP."""
        return self.type_name == Stream.type_name

    @property
    def consumes(self) -> bool:
        """Whether other clients cannot get the same elements. Only XREAD does not consume."""
        return self.group is not None or not self.reads_streams

    @property
    def destination(self) -> bytes:
        """The second key of a call that `has_destination`."""
        return self.argv[2]

    def count_served(self, length: int) -> int:
        """How many such calls a list of this length can serve."""
        return max(0, (length - self.minimum) // self.demand + 1)

    def id_position(self, index: int) -> int:
        """The position in `argv` of the stream id for `keys[index]`."""
        return self.first_key + len(self.keys) + index

    def restricted_to(self, indexes: Sequence[int]) -> list[bytes]:
        """The same command for only these of its `keys`."""
        head, tail = self.argv[: self.first_key], self.argv[self.first_key + len(self.keys) :]
        if self.has_numkeys:
            head[-1] = b"%d" % len(indexes)
        if self.reads_streams:
            tail = [tail[index] for index in indexes]
        return [*head, *[self.keys[index] for index in indexes], *tail]

    def as_placeholder(self, indexes: Sequence[int]) -> list[bytes]:
        """The command that stands for this one in the queues of some of its `keys`."""
        if self.has_destination and self.demand > 1:  # no pop has a minimum, so it is a move onto its own source
            return [*self.argv[:2], *self.keys, *self.argv[3:]]
        if self.has_destination:
            return [b"BLPOP" if self.pops_left else b"BRPOP", *self.keys, b"0"]
        argv = self.restricted_to(indexes)
        if self.reads_streams:  # `+` waits for any entry, and older nodes cannot parse it
            argv[-len(indexes) :] = [b"0-0" if word == b"+" else word for word in argv[-len(indexes) :]]
        return argv

    def as_blocked(self) -> BlockingCall:
        """The call after it has blocked, when a stream read has a default COUNT in Redis 7.0."""
        if not self.reads_streams or self.demand != UNLIMITED:
            return self
        at = self.first_key - 1
        return parse_blocking([*self.argv[:at], b"COUNT", b"%d" % BLOCKED_COUNT, *self.argv[at:]])


def parse_blocking(argv: list[bytes]) -> BlockingCall:
    """Parse a blocking command with a valid arity, except for its stream ids. Raises CommandError."""
    name = argv[0].lower()
    if name.startswith(b"x"):
        read = parse_read_options(None, argv, in_group=name == b"xreadgroup")
        demand = read.max_count or UNLIMITED
        return BlockingCall(
            argv, read.first_key, read.keys, Stream.type_name, read.block_ms or 0, demand, read.group, read.claim_ms,
            may_omit_streams=read.limits is not None,
        )  # fmt: skip
    type_name = SortedSet.type_name if name.startswith(b"bz") else List.type_name
    if name.endswith(b"mpop"):
        keys, count, side = lists.parse_mpop(argv, 2) if name == b"blmpop" else sorted_set_pops.parse_mpop(argv, 2)
        return BlockingCall(argv, 3, keys, type_name, timeout_ms(argv[1]), count, has_numkeys=True, pops_left=side)
    if name in (b"blmove", b"brpoplpush"):
        sides = [*map(lists.is_left, argv[3:-1]), False]
        return BlockingCall(
            argv, 1, argv[1:2], type_name, timeout_ms(argv[-1]), has_destination=True, pops_left=sides[0]
        )
    if name == b"blmovem":
        move = bulk_moves.parse_move(argv)
        return BlockingCall(
            argv, 1, [move.source], type_name, move.timeout_ms, move.max_count,
            has_destination=True, pops_left=move.from_left, minimum=move.min_count,
        )  # fmt: skip
    return BlockingCall(argv, 1, argv[1:-1], type_name, timeout_ms(argv[-1]), pops_left=name == b"blpop")
