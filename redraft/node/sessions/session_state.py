"""The parts of a session's state that an ordinary local command does not use."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import msgspec

from redraft.node.sessions.recording import Recording
from redraft.node.transport.link_state import Hello
from redraft.shard.batch import Batch
from redraft.shard.watch_record import WatchRecord


@dataclass(slots=True)
class TrackingMode:
    """What CLIENT TRACKINGINFO reports."""

    bcast: bool = False
    optin: bool = False
    optout: bool = False
    noloop: bool = False
    prefixes: tuple[bytes, ...] = ()
    """In BCAST mode, the sorted key prefixes. The empty prefix matches every key."""
    redirect: int = 0
    """The id of the client that receives the invalidations; 0 for the connection itself."""
    is_redirect_broken: bool = False
    caching: bool = False
    """Whether CLIENT CACHING applies to the next command."""

    @property
    def tracks_next_read(self) -> bool:
        """Whether the client may cache the reply to its next command."""
        return self.caching if self.optin else not (self.optout and self.caching)


DEPARTURE_MS = 1000
"""No blocking pop starts this long after its client has closed the connection, since nobody would get the element.
Until then it does, because a client such as `nc` closes its sending side and still reads."""


class ConnectionDetails(msgspec.Struct, eq=False):
    """How a client or peer connected, and how it has identified itself."""

    local_address: str
    unix: bool
    connected_ms: int
    """The monotonic time at which it connected."""
    encrypted: bool = False
    """Whether the connection uses TLS."""
    name: bytes = b""
    library_name: bytes = b""
    library_version: bytes = b""
    hello: Hello | None = None
    """The hello of a peer that has not authenticated yet."""
    has_input_ended: bool = False
    """Whether the client has closed the connection, or only its sending side."""
    disconnected_ms: int | None = None
    """The earliest monotonic time at which it may have done so. Some of its input may still be unread."""

    def note_disconnect(self, earliest_ms: int) -> None:
        """Set `disconnected_ms`, unless it is known already."""
        if self.disconnected_ms is None:
            self.disconnected_ms = earliest_ms


class WatchState[SessionT](msgspec.Struct, eq=False):
    """What a session's next EXEC depends on."""

    keys: set[tuple[int, bytes]] = set()
    """The keys that this node observes as their leader, with their databases."""
    records: dict[tuple[int, bytes], WatchRecord] = {}
    """The first WATCH of each key, whichever node executed it."""
    unreported: list[WatchRecord] = []
    """For a proxy session, the records that its next answer carries."""
    is_pinned: bool = False
    """Whether the watches end with their leader and slot map, because they began below the feature level of records."""
    is_remote: bool = False
    """Whether WATCH was forwarded, so that the leader watches the keys."""
    is_dirty: bool = False
    """Whether a watched key was changed."""
    suspect: Batch | None = None
    """The last batch, perhaps not yet applied, with a write aimed at a watched key."""
    sub_sessions: tuple[SessionT, ...] = ()
    """The sub-sessions that watch keys in further shards (`sharding.routing.spanning_watches`)."""

    def is_active(self) -> bool:
        """Whether EXEC depends on watches in the session's own shard, `Session.shard_index`."""
        return bool(self.records) or self.is_remote or self.is_dirty

    def needs_leader(self) -> bool:
        """Whether EXEC depends on keys that this node does not observe."""
        return self.is_remote or len(self.records) > len(self.keys)

    def observes(self, record: WatchRecord) -> bool:
        """Whether this node has observed a key ever since the WATCH of a record."""
        return record.db_key in self.keys and self.records[record.db_key] == record

    def portable_records(self) -> list[WatchRecord]:
        """The records by which any leader may decide EXEC."""
        return [] if self.is_pinned else [*self.records.values()]

    def add_records(self, records: Iterable[WatchRecord]) -> None:
        """Keep the records of keys that have none yet."""
        for record in records:
            self.records.setdefault(record.db_key, record)

    def on_observer_lost(self) -> None:
        """Note that the leader which executed WATCH no longer observes the keys."""
        self.is_dirty |= self.is_pinned


class ForwardingState(msgspec.Struct, eq=False):
    """What a session, or its proxy session, needs for commands whose shard another node leads."""

    redirect: str = ""
    """Whether commands are forwarded or redirected (CLIENT REDIRECT); empty to use the node's setting."""
    redirected_ms: int = -1
    """The monotonic time of the last MOVED redirect; -1 if never."""
    on_unknown_outcome: str = ""
    """Whether leader loss returns an error or closes the connection (CLIENT ON-UNKNOWN-OUTCOME); empty to use the
    node's setting."""
    shards: tuple[int, ...] = ()
    """The indexes of the shards to which it forwarded commands. Only their leaders can have a proxy session."""
    wait_began_ms: int = 0
    """When the next command first blocked, on the replicated clock, if under an earlier leader; otherwise 0."""
    delayed_call: list[bytes] | None = None
    """A blocking command that has had to wait for locks at this node."""
    delayed_since_ns: int = 0
    """When that wait began."""
    wait_token: int = 0
    """For a proxy session, the wait token that the origin node assigned to the next command; 0 for none."""
    recording: Recording | None = None
    """For a proxy session, set while the replies to its request are recorded."""
    has_shared_scripts: bool = False
    """For a proxy session, whether each call of its request is the script of another client. Each has a time slice."""
