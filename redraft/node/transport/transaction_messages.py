"""The messages of the cross-shard commit protocol (docs/commit-protocol.md)."""

from __future__ import annotations

import enum
from typing import Any

import msgspec

from redraft.commands.tally import Lookups
from redraft.ids import GroupId, Index, Term
from redraft.keyspace.transactions import TransactionHeader
from redraft.levels import TRANSACTIONS
from redraft.slots import SlotRanges

Call = tuple[int, list[bytes]]
"""A database and a command."""


class Section(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive commands for one shard. MULTI and EXEC may be among them, and may be in different sections."""

    database: int
    protocol: int
    """The RESP version of the replies; 0 if none are wanted."""
    commands: list[list[bytes]]
    clients: list[int] = []
    """If replies are wanted, the id of each command's session on the coordinator."""
    is_no_touch: bool = False
    """Whether those sessions have CLIENT NO-TOUCH on."""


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


class _Message(msgspec.Struct, frozen=True, array_like=True, tag=True):
    group: GroupId


class _LockMessage(_Message, frozen=True):
    ticket: int
    """Identifies one lock request of a coordinator. It is never reused."""


# To a shard's leader.


class Lock(_LockMessage, frozen=True):
    """Requests the shard's lock."""

    is_shared: bool
    wants_commit_index: bool
    """Whether the sender will execute on its own replica, which must then catch up without delay."""
    watchers: list[int]
    """The ids of the sender's sessions whose watches are to be reported."""
    is_read_only: bool = False
    """Whether it may be granted during CLIENT PAUSE WRITE."""


class Renew(_LockMessage, frozen=True):
    """Keeps a lock request from timing out."""


class Release(_LockMessage, frozen=True):
    """Withdraws a lock request for which nothing was submitted."""


class Probe(_LockMessage, frozen=True):
    """Requests the speculative execution of calls (`shard.trial`)."""

    time_ms: int
    seed: int
    calls: list[Call]
    wants_records: bool = False
    level: int = TRANSACTIONS


class Submit(_LockMessage, frozen=True):
    """The shard's part of a batch."""

    mode: Mode
    header: TransactionHeader
    seed: int
    sections: list[Section]
    was_speculated: bool
    """Whether speculative execution has read keys that `sections` do not name."""
    level: int = TRANSACTIONS
    """The feature level of the speculative execution. The participant may know a different one."""


class Decide(_Message, frozen=True):
    """The outcome of a prepared transaction."""

    transaction_id: int
    commits: bool


class Inquire(_Message, frozen=True):
    """Requests a `Vote` from a leader of at least `term`, the term of the transaction's lock."""

    transaction_id: int
    term: Term
    coordinator: int


class Capture(_Message, frozen=True):
    """Tells a replica that is reserved under `token` its index in the cut (`transactions.cut`)."""

    token: bytes
    index: Index


class Poll(_Message, frozen=True):
    """Requests `Available` as soon as the shard can grant locks."""


# From a shard's leader.


class Granted(_LockMessage, frozen=True):
    """The lock is held, and the shard's data stay as they are at `index`."""

    term: Term
    index: Index
    time_ms: int
    slots: SlotRanges
    refusal: str
    """The error for writes that need memory or disk space; empty if they are accepted."""
    watches: dict[int, WatchState]
    lacks_replicas: bool = False
    """Whether `min-replicas-to-write` refuses writes."""


class Contended(_LockMessage, frozen=True):
    """Another request is waiting for this lock."""


class Renewed(_LockMessage, frozen=True):
    """The reply to `Renew` for a request that is still known."""


class Revoked(_LockMessage, frozen=True):
    """The request was refused or has ended. This says nothing about the outcome of a `Submit`."""

    refusal: str = ""
    """The error for the submitted writes if the transaction aborts, when a retry would fail too."""


class Probed(_LockMessage, frozen=True):
    """For each call of a `Probe`, its reply (`resp.portable`) and whether it must be logged."""

    results: list[tuple[Any, bool]]
    durations_ns: list[int] = []
    omitted: set[int] = set()
    """The positions of the replies that were replaced by an error because of their size."""
    records: dict[tuple[int, bytes], bytes] = {}
    """Copies of the calls' keys, by database and name (`transactions.shadow_keys`)."""
    lookups: dict[int, Lookups] = {}
    """By position, the lookups that the coordinator counts if this run is the last."""


class Done(_LockMessage, frozen=True):
    """The submitted commands were executed, and the lock is released."""

    replies: list[bytes]
    index: Index


class Vote(_Message, frozen=True):
    """Whether the shard has prepared or committed a transaction. If not, it never will commit it."""

    transaction_id: int
    accepts: bool


class Available(_Message, frozen=True):
    """The reply to `Poll`."""

    slots: SlotRanges


# Blocking commands (`node.transactions.blocking`).


class Wake(_Message, frozen=True):
    """Tells a client's node to try a blocking command again."""

    token: int


class Withdraw(_Message, frozen=True):
    """Tells a shard's leader to remove the placeholder of a wait that has ended."""

    token: int


ToParticipant = Lock | Renew | Release | Probe | Submit | Decide | Inquire | Capture | Poll
LockReply = Granted | Contended | Renewed | Revoked | Probed | Done
TransactionMessage = ToParticipant | LockReply | Vote | Available | Wake | Withdraw
