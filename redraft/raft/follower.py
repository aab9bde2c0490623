"""What a member takes from its leader, and how it finds out that one of them has forgotten something.

A follower takes entries if it has the one before them (paper, section 5.3), the commit index, and snapshots. What it
acknowledges was compared: it says which entry its acknowledgement ends with, of which term, and the leader compares
that with its own log; a heartbeat says which entry is committed, of which term, and the follower compares. Logs that
have the same entry in one place are the same up to there.

Where a committed entry is not the other's, a member has forgotten what it acknowledged, and the one that can tell stops
(DivergedError): the leader if it lacks what a follower has committed, so that nothing gives way; the follower if both
have committed.

What this leaves out: terms and roles. A message comes here when it is of the leader of this member's term.
"""

from __future__ import annotations

from msgspec import structs

from redraft.ids import Index, NodeId, Term
from redraft.raft.amnesia import Forgetting
from redraft.raft.config import RaftConfig
from redraft.raft.errors import DivergedError
from redraft.raft.log import Log
from redraft.raft.membership import Configurations, decode_change
from redraft.raft.messages import (
    Append,
    AppendReply,
    Entry,
    EntryKind,
    Heartbeat,
    InstallSnapshot,
    Position,
    SnapshotMeta,
)


class Following:
    """One member's log as its leaders fill it."""

    __slots__ = ("_confs", "_forgetting", "_log", "config", "matched", "snapshot")

    def __init__(self, config: RaftConfig, log: Log, confs: Configurations, forgetting: Forgetting) -> None:
        self.config = config
        self._log = log
        self._confs = confs
        self._forgetting = forgetting
        self.matched = Index(0)
        """The index up to which this log is known to match that of this term's leader."""
        self.snapshot: SnapshotMeta | None = None
        """The snapshot that was accepted, until a Ready hands it out."""

    def on_append(self, message: Append) -> AppendReply:
        """Entries have come, or the question whether earlier ones did; the answer. Raises DivergedError."""
        log = self._log
        if self._confs.current.is_unknown:
            return structs.replace(self._reply(message, message.prev_index, Term(0)), rejected=True, is_outside=True)
        if (index := self._contradicted(message)) is not None:
            return self._refuse_past(message, index)
        if (first_new := log.try_append(message.prev_index, message.prev_term, message.entries)) is not None:
            last = Index(message.prev_index + len(message.entries))
            if first_new <= last:
                self._confs.truncate(first_new)
                self.follow_confs(message.entries[first_new - last - 1 :])
            log.committed = Index(max(log.committed, min(message.commit, last)))
            self._on_matched(last)
            return self._acknowledge(message, last)
        if message.prev_index < log.committed:
            # These entries were compacted here, so it is the leader that must compare.
            return self._acknowledge(message, log.committed)
        hint_index, hint_term = log.possible_match(message.prev_index, message.prev_term)
        reply = self._reply(message, message.prev_index, Term(0))
        return structs.replace(reply, rejected=True, hint_index=hint_index, hint_term=hint_term)

    def follow_confs(self, entries: list[Entry]) -> None:
        """Take over the membership changes among entries that stand in the log."""
        for entry in entries:
            if entry.kind is EntryKind.CHANGE:
                self._confs.append(entry.index, decode_change(entry.data))

    def may_commit(self, message: Heartbeat) -> bool:
        """Take over the commit index. False: this member has acknowledged to the leader what it does not have. Raises
        DivergedError."""
        log, commit = self._log, message.commit
        if commit <= log.last_index and not (message.commit_term and log.contradicts(commit, message.commit_term)):
            log.committed = Index(max(log.committed, commit))
            return True
        if commit <= log.committed:
            raise self._diverged(message.sender, message.term, commit)
        return False

    def on_snapshot(self, message: InstallSnapshot) -> AppendReply:
        """The driver has a snapshot for this member; the answer. Raises DivergedError."""
        log, meta = self._log, message.meta
        if meta.index > log.committed:
            if log.matches(meta.index, meta.term):
                log.committed = meta.index
            else:
                log.restore(meta)
                self.snapshot = meta
                self._confs.restore(meta.index, meta.conf)
            self._on_matched(meta.index)
        elif log.contradicts(meta.index, meta.term):
            raise self._diverged(message.sender, message.term, meta.index)
        return self._acknowledge(message, log.committed)

    def look_whether_whole(self) -> None:
        """Check whether a forgetful member has caught up. Only durable entries count: others could be lost again."""
        index = min(self.matched, self._log.durable)
        if self._forgetting.forgetful and index:
            self._forgetting.on_reached(Position(self._log.known_term(index), index))

    def _on_matched(self, index: Index) -> None:
        """This log was found to match the leader's up to `index`."""
        self.matched = max(self.matched, index)
        self.look_whether_whole()

    def _contradicted(self, message: Append) -> Index | None:
        """The first index that is committed here and has another entry in the leader's log, as far as it tells."""
        log = self._log
        if message.prev_index > log.committed:
            return None
        if log.contradicts(message.prev_index, message.prev_term):
            return message.prev_index
        for entry in message.entries:
            if entry.index > log.committed:
                break
            if log.contradicts(entry.index, entry.term):
                return entry.index
        return None

    def _refuse_past(self, message: Append, index: Index) -> AppendReply:
        """The leader's log has another entry at `index`, which is committed here: somebody has forgotten what it
        acknowledged. If the leader has not committed its own entry it is the one that must not go on, and is told so.
        Raises DivergedError if it has."""
        log = self._log
        if message.commit >= index:
            raise self._diverged(message.sender, message.term, index)
        reply = self._reply(message, message.prev_index, Term(0))
        hint = structs.replace(reply, rejected=True, hint_index=log.committed, hint_term=log.term(log.committed))
        return structs.replace(hint, is_committed=True)

    def _diverged(self, leader: NodeId, term: Term, index: Index) -> DivergedError:
        return DivergedError(
            f"entry {index} is committed on this node, {self.config.id}, with term {self._log.term(index)}, and on"
            f" node {leader}, which leads term {term}, with another: a member of the group has forgotten what it"
            " had acknowledged, so there are two pasts; this node stops, and keeps its own"
        )

    def _acknowledge(self, message: Append | InstallSnapshot, index: Index) -> AppendReply:
        """The answer that everything up to `index` is here."""
        return self._reply(message, index, self._log.known_term(index))

    def _reply(self, message: Append | InstallSnapshot, index: Index, index_term: Term) -> AppendReply:
        config = self.config
        return AppendReply(
            config.id, message.sender, message.term, index, message.round, index_term=index_term,
            promise_ms=config.promise_ms, drift_ms=config.drift_ms,
        )  # fmt: skip
