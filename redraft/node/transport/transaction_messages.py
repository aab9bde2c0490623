"""The messages of the cross-shard commit protocol (docs/design/commit-protocol.md)."""

from __future__ import annotations

import enum
from itertools import chain
from typing import Any

import msgspec

from redraft.commands.tally import Lookups
from redraft.ids import GroupId, Index, NodeId, Term
from redraft.keyspace.key_set import KeySet
from redraft.keyspace.reply_cache import RequestId
from redraft.keyspace.transactions import Mark, TransactionHeader
from redraft.keyspace.waiters import DbKey, ListEnd
from redraft.levels import TRANSACTIONS
from redraft.resp.budget import reply_bytes
from redraft.shard.watch_record import WatchRecord
from redraft.slots import SlotRanges

Call = tuple[int, list[bytes]]
"""A database and a command."""


class ShardMessage(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """A message about one shard."""

    group: GroupId


class LockMessage(ShardMessage, frozen=True):
    """A message about one lock request."""

    ticket: int
    """Identifies one lock request of a coordinator. It is never reused."""


class CopyRequest(msgspec.Struct, frozen=True, array_like=True):
    """The keys to copy before a probe's calls (`transactions.key_copies`). Sizes are memory usage."""

    key_bytes: dict[tuple[int, bytes], int]
    """The size limit of each key, by database and name. The most useful keys come first."""
    total_bytes: int
    databases: dict[int, int] = {}
    """The databases to copy whole, each with the number of keys that it must not exceed."""
    database_key_bytes: int = 0
    """The size limit of their keys."""


class Probe(LockMessage, frozen=True):
    """Requests the speculative execution of calls (`shard.trial`)."""

    time_ms: int
    seed: int
    calls: list[Call]
    wants_records: bool = False
    """Without `copies`, whether to copy the calls' keys."""
    level: int = TRANSACTIONS
    copies: CopyRequest | None = None
    """Nodes from before feature level 25 neither send nor read this."""


class Probed(LockMessage, frozen=True):
    """For each call of a `Probe`, its reply (`resp.portable`) and whether it must be logged."""

    results: list[tuple[Any, bool]]
    durations_ns: list[int] = []
    omitted: set[int] = set()
    """The positions of the replies that were replaced by an error because of their size."""
    records: dict[tuple[int, bytes], bytes] = {}
    """The copies, by database and name. A missing key has an empty record."""
    lookups: dict[int, Lookups] = {}
    """By position, the lookups that the coordinator counts if this run is the last."""
    uncopied: dict[int, list[bytes]] = {}
    """For each database that was copied whole, its keys that are not in `records`."""


class Section(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive commands for one shard. MULTI and EXEC may be among them, and may be in different sections."""

    database: int
    protocol: int
    """The RESP version of the replies; 0 if none are wanted."""
    commands: list[list[bytes]]
    clients: list[int] = []
    """If replies are wanted, the id of each command's session on the coordinator."""
    is_no_touch: bool = False
    """Whether the sessions in `clients` have CLIENT NO-TOUCH on."""


class WatchState(msgspec.Struct, frozen=True, array_like=True):
    """A session's watches in one shard."""

    until_ms: int
    """When the first watched key expires; 0 if one has changed."""
    keys: list[tuple[int, bytes]]


class Mode(enum.IntEnum):
    """How a shard finishes its part of a batch."""

    READ = 0
    COMMIT = 1
    PREPARE = 2


# To a shard's leader.


class Lock(LockMessage, frozen=True):
    """Requests a lock."""

    logs_nothing: bool
    """Whether the transaction is certain to log nothing."""
    wants_commit_index: bool
    """Whether the sender will execute on its own replica, which must then catch up without delay."""
    watchers: list[int]
    """The ids of the sender's sessions whose watches are to be reported."""
    is_read_only: bool = False
    """Whether the lock may be granted during CLIENT PAUSE WRITE."""
    keys: KeySet | None = None
    """None, which stands for the whole shard, below feature level 25."""
    transaction_id: int = 0
    serves_waiter: bool = True
    """Whether the lock may have the keys that are reserved for blocked commands."""
    may_wait: bool = True
    """If not, the grant leaves out the keys that other transactions have."""
    extends: bool = False
    """Whether the request adds keys to the granted lock with the same ticket."""
    keeps_time: bool = False
    """Whether the grant's time is to be that of the last expiry if none of the keys exists."""
    feeds_waiter: bool = False
    watch_records: dict[int, list[WatchRecord]] = {}
    """The records of each watcher's keys in this shard. Without any, only the leader's own count."""
    has_priority: bool = False
    max_added: int | None = None
    """How many elements the transaction expects to add to keys with waiters, at most."""


class Renew(LockMessage, frozen=True):
    """Keeps a lock request from timing out."""


class Release(LockMessage, frozen=True):
    """Withdraws a lock request for which nothing was submitted."""


class Starved(ShardMessage, frozen=True):
    """Renews or, without keys, ends a transaction's lease in `replica.locks.starvation`."""

    transaction_id: int
    keys: KeySet
    waited_ticks: int = 0


class Submit(LockMessage, frozen=True):
    """The shard's part of a batch."""

    mode: Mode
    header: TransactionHeader
    seed: int
    sections: list[Section]
    was_speculated: bool
    """Whether speculative execution has read keys that `sections` do not name."""
    level: int = TRANSACTIONS
    """The feature level of the speculative execution. The participant may know a different one."""
    publishes: bool = False
    """Whether the lock is to last until `Release`, which follows the transaction's Pub/Sub messages."""
    wants_preview: bool = False
    request: RequestId | None = None
    """Under which to record the replies, from feature level 26."""


class Decide(ShardMessage, frozen=True):
    """The outcome of a prepared transaction."""

    transaction_id: int
    commits: bool
    time_ms: int = 0
    """The latest time of its votes."""
    may_wait: bool = False
    """Whether the clients have their replies, so that the COMMIT may be logged with the next transaction's PREPARE."""


class Inquire(ShardMessage, frozen=True):
    """Requests a `Vote` from a leader of at least `term`, the term of the transaction's lock."""

    transaction_id: int
    term: Term
    coordinator: int


class Capture(ShardMessage, frozen=True):
    """Tells a replica that is reserved under `token` its index in the cut (`transactions.cut`)."""

    token: bytes
    index: Index


class Poll(ShardMessage, frozen=True):
    """Requests `Available` as soon as the shard can grant locks."""


# From a shard's leader.


class Granted(LockMessage, frozen=True):
    """The lock is held, and its keys stay as they are at `index`."""

    term: Term
    index: Index
    time_ms: int
    slots: SlotRanges
    refusal: str
    """The error for writes that need memory or disk space; empty if they are accepted."""
    watches: dict[int, WatchState]
    lacks_replicas: bool = False
    """Whether `min-replicas-to-write` refuses writes."""
    mark: Mark = Mark()
    denied: set[DbKey] = set()
    awaited: set[DbKey] = set()
    """The locked keys from which a blocked cross-shard command is waiting to consume."""
    popped_ends: set[ListEnd] = set()
    limited: dict[DbKey, bool] = {}
    """The keys with waiters to which the lock permits adding only `Lock.max_added` elements in all. True marks a
    stream, whose consumers other changes wake too."""
    is_fenced: bool = False
    """Whether the cluster is no primary. That cannot change while a lock is held."""
    databases: int = 0
    """How many databases the shard has; 0 from releases up to 0.4.0, which do not say."""


class Waiting(LockMessage, frozen=True):
    """The request is waiting for some of its keys."""

    keys: set[DbKey]
    is_blocked: bool
    """Whether the wait may take long."""
    refusal: str
    """The error for the work that needs these keys, if they are not worth waiting for."""
    is_reserved: bool = False
    """Whether the request is blocked only by keys that are reserved for waiters or starved requests."""
    is_paused: bool = False
    """Whether the request waits for the end of a CLIENT PAUSE."""
    is_next: bool = False
    """Whether the transactions ahead of it are all committing."""


class Contended(LockMessage, frozen=True):
    """Another request is waiting for this lock."""

    preempts: bool = False
    """Whether a request with priority is waiting in this shard, possibly behind that one."""
    for_whole_shard: bool = False
    """Whether any request for the whole shard is waiting."""


class Renewed(LockMessage, frozen=True):
    """The reply to `Renew` for a request that is still known."""


NEEDS_SPECULATION = "needs speculation"
"""A `Revoked.refusal` that no client sees: the direct writes may not fit in memory, so a retry must measure them."""


class Revoked(LockMessage, frozen=True):
    """The request was refused or has ended. This says nothing about the outcome of a `Submit`."""

    refusal: str = ""
    """The error for the submitted writes if the transaction aborts, when a retry would fail too."""
    has_expired: bool = False
    """Whether the coordinator was silent while others were waiting for the lock."""


class Done(LockMessage, frozen=True):
    """The submitted commands were executed."""

    replies: list[bytes]
    index: Index
    time_ms: int = 0
    messages: list[tuple[NodeId, int]] = []
    """For a transaction that publishes, the messages that its own must follow (`features.pubsub.order`)."""


class Vote(ShardMessage, frozen=True):
    """Whether the shard has prepared or committed a transaction. If not, it never will commit it."""

    transaction_id: int
    accepts: bool
    time_ms: int = 0
    """The shard's replicated time."""
    has_committed: bool = False
    preview: list[bytes] | None = None
    """The replies that `Done` will have, if the clients may get them before that."""
    index: Index = Index(0)
    """With a preview, a log index that includes the PREPARE."""
    forgotten_below: int = 0
    """`Ledger.forgotten_below`."""


class Available(ShardMessage, frozen=True):
    """The reply to `Poll`."""

    slots: SlotRanges


# Between any nodes (`sharding.transactions.relay`).


class RelayedInquiries(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Inquiries for whichever nodes lead their shards."""

    number: int
    path: list[NodeId]
    """The nodes that it has passed, from its origin."""
    addressed: list[NodeId]
    """The nodes to which the nodes of `path` have sent the message."""
    inquiries: list[Inquire]


class RelayedVotes(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The replies to `RelayedInquiries`."""

    path: list[NodeId]
    """The nodes that it has yet to reach, the origin first."""
    votes: list[Vote]


# Blocking commands (`sharding.transactions.blocking`).


class Wake(ShardMessage, frozen=True):
    """Tells a client's node to try a blocking command again."""

    token: int
    supply: int = 0
    """For a shared placeholder, the length of its first list."""
    is_removed: bool = False
    """Whether the placeholder is gone, so that no key is reserved for it."""


class Withdraw(ShardMessage, frozen=True):
    """Tells a shard's leader to remove the placeholder of a wait that has ended."""

    token: int


ToParticipant = Lock | Renew | Release | Starved | Probe | Submit | Decide | Inquire | Capture | Poll
LockReply = Granted | Waiting | Contended | Renewed | Revoked | Probed | Done
TransactionMessage = ToParticipant | LockReply | Vote | Available | Wake | Withdraw | RelayedInquiries | RelayedVotes


def payload_bytes(message: TransactionMessage) -> int:
    """The approximate size of the commands, replies and values in a message."""
    if type(message) is Submit:
        return sum([sum(map(len, chain.from_iterable(section.commands))) for section in message.sections])
    if type(message) is Done:
        return sum(map(len, message.replies))
    if type(message) is Vote:
        return sum(map(len, message.preview or ()))
    if type(message) is Probe:
        return sum([sum(map(len, argv)) for _, argv in message.calls])
    if type(message) is Probed:
        replies = [reply for reply, _ in message.results]
        return reply_bytes(replies, is_regular=False) + sum(map(len, message.records.values()))
    return 0
