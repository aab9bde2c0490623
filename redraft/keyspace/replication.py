"""A cluster's role in replication to other servers (docs/design/replication-protocol.md).

Every shard with slots has the same `ReplicationState`. It changes only by a compare-and-set in one transaction on all
shards (REDRAFT APPLY), and a migration brings it to a shard that gets its first slots.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

import msgspec

ANY_TERM, WITHOUT_SLOTS = 0, -1
MAX_PREDECESSORS = 8


class Point(NamedTuple):
    """A place in a shard's log. With the term `WITHOUT_SLOTS`, it is the whole period in which the shard has no slots,
    and `log_index` is its epoch then."""

    log_index: int
    term: int


NEW_SHARD = Point(1, WITHOUT_SLOTS)


class Position(msgspec.Struct, frozen=True, array_like=True):
    """A place in a cluster's outgoing stream. It is valid at all of its nodes."""

    cluster: str
    points: dict[int, Point]
    """By shard number. A missing shard is at `NEW_SHARD`."""
    complete_ms: int
    """All writes that were acknowledged before this time precede it, by the source's clocks."""
    ahead: frozenset[tuple[int, int]] = frozenset()
    """The shards and indexes of later COMMIT entries that precede it too."""
    sealed: dict[int, int] = {}
    """The migrations whose slots have no owner, each with the attempt that has sealed them."""
    fence: int = 0
    """The source's `fence`, if it is fenced here."""

    def has_reached(self, cut: Position, *, trusts_clocks: bool = False) -> bool:
        """Whether it is known to be at or after a cut. If a shard has slots in only one of them, only their times can
        tell, since an epoch cannot be compared with a log index."""
        is_later = trusts_clocks and self.complete_ms > cut.complete_ms
        for shard, wanted in cut.points.items():
            own = self.points.get(shard, NEW_SHARD)
            slotless = [own.term, wanted.term].count(WITHOUT_SLOTS)
            if not (slotless and is_later) and (slotless == 1 or own.log_index < wanted.log_index):
                return False
        return True


class Role(enum.IntEnum):
    """Only a primary accepts its clients' writes, and expires or evicts keys."""

    PRIMARY, FENCED, STANDBY = range(3)


class Receipts(enum.IntEnum):
    """Their database cannot be swapped, so they are replaced in steps after a full copy's keys. `staging` stays set."""

    CURRENT, DROPPING_OLD, MOVING_STAGED = range(3)


class Peer(msgspec.Struct, frozen=True, array_like=True):
    """Another cluster."""

    cluster: str
    addresses: tuple[str, ...]
    """Those that the operator named, as HOST:PORT or rediss://HOST:PORT."""
    discovered: tuple[str, ...] = ()


class Lineage(msgspec.Struct, frozen=True, array_like=True):
    """The takeovers that have led to a primary. A standby has the lineage of its source."""

    predecessors: tuple[str, ...] = ()
    """The identities of the earlier primaries, with the latest at the end."""
    took_over_ms: int = 0
    """The time up to which the primary had its predecessor's writes. It grows with each takeover."""
    is_independent: bool = False
    """Whether the latest predecessor was meant to stay in service, as with `promote --no-fence`."""
    forced_ms: int = 0
    """The `took_over_ms` of the latest forced promotion; 0 if all takeovers were planned."""

    def after_takeover(
        self, source: str, complete_ms: int, *, is_independent: bool = False, is_forced: bool = False
    ) -> Lineage:
        """The lineage of a standby that replaces the primary `source`, which has this one."""
        earlier = [] if self.is_independent else [name for name in self.predecessors if name != source]
        predecessors = (*earlier, source)[-MAX_PREDECESSORS:]
        took_over_ms = max(complete_ms, self.took_over_ms + 1)
        return Lineage(predecessors, took_over_ms, is_independent, took_over_ms if is_forced else self.forced_ms)

    def has_all_writes_of(self, earlier: Lineage) -> bool:
        """Whether only planned switchovers have led from the primary with an earlier lineage to this one."""
        return self.forced_ms <= earlier.took_over_ms


class ReplicationState(msgspec.Struct, frozen=True, array_like=True):
    """See the module."""

    version: int = 0
    name: str = ""
    """Random, since clusters that are created with the same addresses have the same id."""
    role: Role = Role.PRIMARY
    is_recording: bool = False
    """Whether replicas record the effects of their entries."""
    peer: Peer | None = None
    """A standby's source. In the other roles, the standby to which a switchover is in progress."""
    position: Position | None = None
    """That of a standby's data in its source's stream. A forced promotion leaves it."""
    needs_copy: bool = False
    """Whether a standby cannot continue from there."""
    staging: int = 0
    """The number of the first hidden database, during a full copy or while large values change shards. Effects go
    there if it is set before and after them."""
    fence: int = 0
    """Identifies the switchover for which it is fenced. If it is a standby, that switchover is committed."""
    accepted: int = 0
    """The source's fence up to which a standby has applied everything, while it waits for the outcome."""
    timeout_ms: int = 0
    """The limit for each phase of a switchover."""
    failure: str = ""
    """Why the last switchover was abandoned."""
    linked_as: str = ""
    """The cluster's own id when it got its `peer`. A restore or a recovery changes that id."""
    users_index: int = 0
    """The source's `UserTable.index` of the users that a standby has copied. Its nodes may have older ones."""
    is_provisional: bool = False
    """Whether it records only for connected clients, because none has shown that it could resume."""
    receipts: Receipts = Receipts.CURRENT
    copy_version: int = 0
    """The version after which a standby got the copy that its `position` continues."""
    lineage: Lineage | None = None
    """None unless the cluster has changed its role since version 0.5.0. Nodes of 0.4.0 drop this field, so replicas may
    differ in it. It only directs clients, and must not affect how any entry is applied."""

    def lineage_at(self, cluster_id: str) -> Lineage:
        """The lineage that holds for the cluster with this state. A restored or recovered one has replaced nothing."""
        if self.linked_as != cluster_id:
            return Lineage()
        if self.lineage is not None:
            return self.lineage
        if self.role is Role.STANDBY or self.position is None:
            return Lineage()
        position = self.position  # left by a promotion in 0.4.0
        return Lineage().after_takeover(position.cluster, position.complete_ms, is_forced=True)

    def has_copy_of(self, other: ReplicationState) -> bool:
        """Whether both are states of a standby with the same copy, so that a time of completeness holds for both."""
        are_standbys = self.role is other.role is Role.STANDBY and None not in (self.position, other.position)
        return are_standbys and self.copy_version == other.copy_version

    @property
    def active_fence(self) -> int:
        return self.fence if self.role is Role.FENCED else 0

    @property
    def awaits_first_copy(self) -> bool:
        return self.role is Role.STANDBY and self.peer is not None and self.position is None


def identity_of(cluster_id: str, state: ReplicationState) -> str:
    """The name by which other clusters know a cluster, as in `Peer.cluster`."""
    return f"{cluster_id}-{state.name}"


def cluster_id_of(identity: str) -> str:
    """The cluster id within a result of `identity_of`."""
    return identity.rpartition("-")[0]


INITIAL = ReplicationState()
encode = msgspec.msgpack.Encoder().encode
decode_state = msgspec.msgpack.Decoder(ReplicationState).decode


class Needs(enum.IntFlag):
    """What a follower needs to apply some effects, beyond the commands of Redis 7.0."""

    TRANSLATION = 1
    """They include REDRAFT commands, or others that must be converted or left out for Redis."""
    FIELD_TTLS = 2
    JSON = 4
    FULL_COPY = 8
    """No commands express them."""
    REDIS_JSON = 16
    """A command that only Redis's JSON module has."""
    MODULES = 32
    """The other modules that Redis 8 includes."""
    OWN_FORMAT = 64
    """A value whose payload only redraft can load (`DataType.redis_commands`)."""


class Effects(msgspec.Struct, array_like=True, gc=False):
    """What one log entry changed, as RESP commands that depend on neither time nor chance."""

    pieces: list[bytes]
    """An odd number. Those at odd indexes are one FLUSHDB, FLUSHALL or SWAPDB each, and the others are the changes to
    keys around them. A piece that uses a database begins with SELECT."""
    library: bytes = b""
    """The changes to functions and index definitions, which apply last. All shards of a transaction have the same."""
    needs: int = 0
    """`Needs`."""
    prelude: tuple[bytes, ...] = ()
    """Commands that come first. A follower may apply each element by itself, and may get them all again."""
