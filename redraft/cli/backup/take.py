"""Taking a backup of a running cluster, and following its log.

A node makes a checkpoint of a shard's image by hard links, and the backup reads those of its files that the directory
does not have yet. What is written meanwhile is in the next backup, and in the log.

Shards are copied one after the other, and slots may move meanwhile: from one that is copied later to one that was
copied before, or that is new. Then no copy has their keys, and all shards are copied once more, which costs little.

A shard that is new while the logs are followed needs no copy: its log has all of it, the keys included that came with
its slots. A backup only has to list it, and to have a config log in which it exists.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress

import msgspec
from msgspec import structs

from redraft import __version__
from redraft.cli.backup.store import (
    CONFIG_FILE,
    FIRST_FORMAT,
    FORMAT,
    UNKNOWN,
    Backup,
    Last,
    LogWriter,
    ShardCopy,
    Store,
)
from redraft.cli.client import NO_ANSWER, NodeClient, Reacher, RefusedError, maps, pairs
from redraft.errors import UserError
from redraft.ids import Index, Term
from redraft.keyspace.ownership import ALL_SLOTS
from redraft.raft.messages import ConfState, Entry
from redraft.server.snapshot_files import File
from redraft.slots import in_ranges

PIECE_BYTES = 1 << 20
COPY_SECONDS = 600.0
"""A node may take long to write a large memtable into its image first."""
BEHIND_SECONDS = 20.0
"""How long a node may take to catch up with the others."""
LOOK_SECONDS = 0.05

_entries = msgspec.msgpack.Decoder(list[Entry])
_conf = msgspec.msgpack.Decoder(ConfState)

Progress = Callable[[int, int, int], None]
"""Called with a shard's number, the bytes of it that are in the directory, and its total bytes."""


class ConfigLog(msgspec.Struct, frozen=True, array_like=True):
    """The whole log of the config group."""

    conf: ConfState
    """The members that it begins with."""
    entries: list[Entry]


class Taker:
    """Copies a cluster to a directory."""

    def __init__(self, reach: Reacher, store: Store, bytes_a_second: int = 0) -> None:
        self._reach = reach
        self._store = store
        self._rate = bytes_a_second
        self.copied_bytes = 0
        """How many bytes were fetched from nodes, since the directory did not have them yet."""

    def take(self, progress: Progress) -> Backup:
        """Take a backup. Raises UserError."""
        with self._reach() as node:
            node.wait(COPY_SECONDS)
            cluster = _cluster(node)
            before = self._newest_of(cluster)
            known = {copy.shard: copy for copy in before.shards} if before else {}
            copies, slots = list[ShardCopy](), frozenset[int]()
            while slots != ALL_SLOTS:
                copies, slots = [], frozenset()
                for number in self.shards(node):
                    copies.append(self._shard(number, known.get(number), progress))
                    slots |= in_ranges(copies[-1].slots)
            config = self._config(node)
        now_ms = time.time_ns() // 1_000_000
        made_format = FORMAT if any(copy.history for copy in copies) else FIRST_FORMAT
        return self._finish(Backup(made_format, "", now_ms, __version__, cluster, copies, config))

    def with_new_shards(self, backup: Backup) -> Backup:
        """A backup of the same data as another one, with the shards that are new since. It has no files of the new
        shards: their logs hold all that was ever written to them. Raises UserError."""
        known = {copy.shard for copy in backup.shards}
        with self._reach() as node:
            new = [ShardCopy(each, 0, 0, backup.time_ms(), []) for each in self.shards(node) if each not in known]
            return self._finish(structs.replace(backup, shards=[*backup.shards, *new], config=self._config(node)))

    def _finish(self, backup: Backup) -> Backup:
        """Give a backup whose files are all there a name of its own."""
        backup = structs.replace(backup, name=self._store.next_name(time.time_ns() // 1_000_000))
        self._store.finish(backup)
        return backup

    def newest(self) -> Backup | None:
        """The newest backup of this cluster, if there is one. Raises UserError where they are of another cluster."""
        with self._reach() as node:
            return self._newest_of(_cluster(node))

    def _newest_of(self, cluster: str) -> Backup | None:
        for backup in self._store.backups()[-1:]:
            if backup.cluster != cluster:
                raise UserError(
                    f"redraft: {self._store.name} has backups of another cluster, {backup.cluster}: name another place"
                )
            return backup
        return None

    @staticmethod
    def shards(node: NodeClient) -> list[int]:
        """The numbers of all shards."""
        return [int(each["id"]) for each in maps(pairs(node("REDRAFT", "TABLE"))["shards"])]

    def who_has(self, shard: int) -> NodeClient:
        """A connection to a node that has a shard. Raises UserError."""
        node = self._reach()
        table = pairs(node("REDRAFT", "TABLE"))
        (replicas,) = (each["replicas"] for each in maps(table["shards"]) if int(each["id"]) == shard)
        if pairs(node("REDRAFT", "STATUS"))["node-id"] in replicas:
            return node
        node.close()
        addresses = {each["id"]: each["address"] for each in maps(table["nodes"])}
        return self._reach(",".join(addresses[replica] for replica in replicas))

    def committed(self, node: NodeClient) -> dict[int, Index]:
        """Each shard's commit index, as its leader reports it. A shard is left out if this process cannot reach its
        leader. Raises UserError where a shard has no leader."""
        addresses = {each["id"]: each["address"] for each in maps(pairs(node("REDRAFT", "TABLE"))["nodes"])}
        own, found = pairs(node("REDRAFT", "STATUS"))["node-id"], dict[int, Index]()
        shards = maps(node("REDRAFT", "SHARDS"))
        if lost := [each["id"] for each in shards if not each["leader-id"]]:
            raise UserError(f"redraft: shard {lost[0]} has no leader at {node.address}", exit_code=NO_ANSWER)
        for leader in {each["leader-id"] for each in shards}:
            with suppress(UserError), nullcontext(node) if leader == own else self._reach(addresses[leader]) as other:
                told = maps(other("REDRAFT", "SHARDS"))
                found |= {each["id"]: Index(each["commit-index"]) for each in told if each["leader-id"] == leader}
        return found

    def wait_until_it_has(self, node: NodeClient, shard: int, index: Index) -> None:
        """Wait until a node has applied an entry. Raises UserError where that takes too long, or the shard has moved to
        other nodes."""
        until = time.monotonic() + BEHIND_SECONDS
        while True:
            applied = self._applied(node, shard)
            if applied is None:
                raise UserError(f"redraft: {node.address} has nothing of shard {shard} now", exit_code=NO_ANSWER)
            if applied >= index:
                return
            if time.monotonic() > until:
                raise UserError(f"redraft: {node.address} has not all of shard {shard} yet", exit_code=NO_ANSWER)
            time.sleep(LOOK_SECONDS)

    @staticmethod
    def _applied(node: NodeClient, shard: int) -> Index | None:
        """How far a node has applied a shard's log; None where it does not have the shard."""
        return next((each["applied-index"] for each in maps(node("REDRAFT", "SHARDS")) if each["id"] == shard), None)

    def _config(self, node: NodeClient) -> File:
        conf, found = ConfState(), list[Entry]()
        while True:
            start, entries, commit = node("REDRAFT", "ENTRIES", "0", str(len(found) + 1))
            conf = _conf.decode(start)
            found += _entries.decode(entries)
            if len(found) >= commit:
                break
        data = msgspec.msgpack.encode(ConfigLog(conf, found))
        file = File(CONFIG_FILE, len(data), zlib.crc32(data))
        if not self._store.has(0, file):
            self._store.add(0, file, [data])
        return file

    def has(self, node: NodeClient, shard: int, last: Last) -> bool:
        """Whether a node's log has reached `last`, a shard's last archived entry. Raises LostError if the node has
        another entry at that index, and UserError.

        This compares the entry's CRC. The term, which `read` compares, is not enough where disks were put back to older
        copies: their nodes have forgotten terms, and use them again. That needs a restart, so one check for each
        connection is enough."""
        if last.crc is None:
            return True
        try:
            found = _entries.decode(node("REDRAFT", "ENTRIES", str(shard), str(last.index))[1])
        except RefusedError as error:
            if "GONE" in str(error):
                return True
            raise
        if found and Last.of(found[0]) != last:
            raise LostError(shard)
        return bool(found)

    def read(self, node: NodeClient, shard: int, last: Last) -> tuple[list[Entry], Index]:
        """The next committed entries of a shard behind the last one that is archived, and the commit index. Raises
        GoneError, LostError, UserError.

        No member of a group forgets its term or a vote in a power cut. So an index and a term name one entry, and with
        it all that are before it (the Log Matching Property)."""
        words = ("REDRAFT", "ENTRIES", str(shard), str(last.index + 1))
        try:
            _, entries, commit, *before = node(*words, "BEFORE")
        except RefusedError as error:
            if "GONE" in str(error):
                raise GoneError(str(error)) from error
            if "wrong number of arguments" not in str(error):
                raise
            _, entries, commit, *before = node(*words)  # an older version does not tell what is before
        if before and before[0] == last.index and UNKNOWN not in (last.term, before[1]) and before[1] != last.term:
            raise LostError(shard)
        return _entries.decode(entries), Index(commit)

    def _history(self, node: NodeClient, copy: ShardCopy, last: Last, end: Index) -> int:
        """The history of a shard's next copy: that of the earlier `copy`, or a new one if the shard has lost archived
        entries. `last` is its last archived entry, `end` its commit index."""
        try:
            if end < last.index:
                raise LostError(copy.shard)
            self.has(node, copy.shard, last)
            self.read(node, copy.shard, last)
        except LostError:
            return copy.history + 1
        except GoneError:
            pass  # there will be a gap before what is copied now
        return copy.history

    def _shard(self, shard: int, before: ShardCopy | None, progress: Progress) -> ShardCopy:
        before = before or ShardCopy(shard, 0, 0, 0, [])
        last = self._store.end(before)
        with self.who_has(shard) as node:
            node.wait(COPY_SECONDS)
            node("DBSIZE")  # a read of all shards: what was acknowledged before is known to their leaders now
            end = self.committed(node).get(shard, last.index)
            self.wait_until_it_has(node, shard, end)
            history = self._history(node, before, last, end)
            index, term, time_ms, told, slots = node("REDRAFT", "IMAGE", str(shard))
            files = [File(name.decode(), size, crc) for name, size, crc in told]
            owned = tuple((first, last) for first, last in slots)
            copy = ShardCopy(shard, index, term, time_ms, files, owned, history)
            here = 0
            for file in files:
                if not self._store.has(shard, file):
                    self._store.add(shard, file, self._pieces(node, file))
                here += file.size
                progress(shard, here, copy.size())
        return copy

    def _pieces(self, node: NodeClient, file: File) -> Iterator[bytes]:
        offset, began = 0, time.monotonic()
        while offset < file.size:
            piece: bytes = node("REDRAFT", "IMAGE-READ", file.name, str(offset), str(PIECE_BYTES))
            if not piece:
                raise UserError(f"redraft: the file {file.name} ends before it should")
            offset += len(piece)
            self.copied_bytes += len(piece)
            yield piece
            if self._rate:
                time.sleep(max(0.0, offset / self._rate - (time.monotonic() - began)))


def _cluster(node: NodeClient) -> str:
    return str(pairs(node("REDRAFT", "STATUS"))["cluster-id"])


class Follower:
    """Copies the logs of all shards as they grow."""

    def __init__(self, taker: Taker, store: Store) -> None:
        self._taker = taker
        self._store = store
        self._writers: dict[int, LogWriter] = {}
        self._nodes: dict[int, NodeClient] = {}
        """The node that each shard's log is read from."""
        self._commits: dict[int, Index] = {}
        """Each shard's commit index at that node, as of the last read."""
        self._known: set[int] = set()
        """The shards for which `Taker.has` has succeeded on the present connection."""

    def step(self, backup: Backup) -> int:
        """Copy the entries that are new since the last call, or since a backup; return how many. Raises GoneError,
        UserError."""
        count = 0
        for copy in backup.shards:
            writer = self._writers.get(copy.shard)
            if writer is None or writer.history != copy.history:
                writer = self._writers[copy.shard] = LogWriter(self._store, copy.shard, copy.history)
            if not writer.next:
                writer.begin_at(Index(copy.index + 1), Term(copy.term))
            while entries := self._read(copy.shard, writer):
                writer.add(entries)
                count += len(entries)
        return count

    def catch_up(self, backup: Backup) -> int:
        """As `step`, and wait until every entry is archived that was committed before the call. Raises GoneError,
        UserError."""
        count = self.step(backup)
        node = self._nodes[backup.shards[0].shard]
        ends = self._taker.committed(node)
        if self._have_less(ends):
            node("DBSIZE")  # a read of all shards: leaders that are new know by then what was committed before
            ends = self._taker.committed(node)
            if less := self._have_less(ends):
                raise LostError(less[0])
        late = [shard for shard, commit in self._commits.items() if commit < ends.get(shard, 0)]
        for shard in late:
            self._taker.wait_until_it_has(self._nodes[shard], shard, ends[shard])
        return count + self.step(backup) if late else count

    def _have_less(self, ends: dict[int, Index]) -> list[int]:
        """The shards whose logs end before what is archived."""
        return [
            shard
            for shard, end in sorted(ends.items())
            if shard in self._writers and end + 1 < self._writers[shard].next
        ]

    def is_of_all(self, backup: Backup) -> bool:
        """Whether a backup lists all shards that the cluster has now. `step` must have been called before. Raises
        UserError."""
        node = self._nodes[backup.shards[0].shard]
        return self._taker.shards(node) == [copy.shard for copy in backup.shards]

    def begin_anew(self, backup: Backup) -> None:
        """Nodes have let go of entries that were not copied yet, or lost some that were: go on with those behind a new
        backup."""
        for copy in backup.shards:
            writer = self._writers.get(copy.shard)
            if writer is not None and writer.history == copy.history:
                writer.begin_at(Index(copy.index + 1), Term(copy.term))

    def _read(self, shard: int, writer: LogWriter) -> list[Entry]:
        node = self._nodes.pop(shard, None)
        if node is None:
            node = self._taker.who_has(shard)
            self._known.discard(shard)
        try:
            if shard in self._known or self._taker.has(node, shard, writer.last):
                self._known.add(shard)
                found, self._commits[shard] = self._taker.read(node, shard, writer.last)
            else:
                found, self._commits[shard] = [], Index(writer.last.index - 1)
        except UserError:
            node.close()
            raise
        self._nodes[shard] = node
        return found


class GoneError(UserError):
    """Entries that were to be copied are in no log any more."""


class LostError(UserError):
    """A shard has lost entries that are archived, and goes on with others."""

    def __init__(self, shard: int) -> None:
        super().__init__(f"redraft: the nodes have lost entries of shard {shard} that are archived")
