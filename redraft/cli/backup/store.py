"""A directory of backups.

```
20261223T210500Z.json       a backup: what it is of, and its files. Without this file a backup does not exist yet
files/1/000012.sst-CRC      files of shard 1, each once, however many backups it belongs to
log/1/00000000000000012345  entries of shard 1 from that index on, in records: length, CRC-32, msgpack
log/1/….damaged-CRC         a copy of a damaged segment, made before its entries were fetched again
log/1.1/…                   entries of its next history
```

A shard may lose the end of its log, which is archived already: when the power fails, if `appendfsync` is not `always`,
or when disks are put back to older copies. Then it goes on with other entries at the same indexes: it has another
history, whose log has a folder of its own. Each backup names, for each shard, the history that follows its copy.

A backup's JSON file is written last, when all files that it names are durable. A backup that is broken off leaves
files, and the next one uses or removes them.

The file is long because whatever writes, reads or removes a file here must know the whole layout above.
"""

from __future__ import annotations

import calendar
import fcntl
import os
import re
import struct
import sys
import time
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from redraft.errors import DamagedDataError, UserError
from redraft.ids import Index, Term
from redraft.raft.messages import Entry, EntryKind
from redraft.server.snapshot_files import File, crc_of
from redraft.shard.entry import header
from redraft.slots import SlotRanges
from redraft.storage.directory import make_directory, sync_directory

FORMAT = 2
"""The format version of backups with a shard that has lost entries; an older version would take the log of another
history."""
FIRST_FORMAT = 1
"""The format version of all other backups."""
CONFIG_FILE = "config"
"""The file with the config group's whole log; that log is never truncated."""
SEGMENT_BYTES = 64 << 20
FILES, LOG = "files", "log"
"""The folders of the shards' files and entries."""
FOREVER = Index(1 << 62)
"""An index that is greater than that of any entry."""
UNKNOWN = Term(0)
"""The term of an entry that nothing is known of."""
_NAME = "%Y%m%dT%H%M%SZ"
_RECORD = struct.Struct(">II")
_RECORD_BEGINNING = re.compile(rb"(?=.{8}(?:[\x91-\x9f]|\xdc..|\xdd....)\x94)", re.DOTALL)
"""Where a record may begin: behind its head, msgpack opens a list, and in that an entry of four fields."""
_MOST_PASSES = 64
"""The search for a record computes checksums of at most so many times the bytes that it searches. A client's value may
look like the beginning of a long record at every tenth byte."""
_entries = msgspec.msgpack.Decoder(list[Entry])


class ShardCopy(msgspec.Struct, frozen=True):
    """A shard in a backup: as it was after one entry of its log; without files it was new, and had nothing."""

    shard: int
    index: int
    term: int
    time_ms: int
    """The time of that entry."""
    files: list[File]
    slots: SlotRanges = ()
    """The slots whose keys are all in this copy."""
    history: int = 0
    """The number of the shard's history whose log follows this copy."""

    def size(self) -> int:
        """Bytes of all files."""
        return sum(file.size for file in self.files)


class Last(msgspec.Struct, frozen=True):
    """The last entry that is archived of a shard, by which its history is recognised."""

    index: Index
    term: Term = UNKNOWN
    crc: int | None = None
    """The CRC of the entry's data; None if only an image with its effects is archived."""

    @classmethod
    def of(cls, entry: Entry) -> Last:
        """The record that identifies `entry`."""
        return cls(entry.index, entry.term, zlib.crc32(entry.data))


class Backup(msgspec.Struct, frozen=True):
    """One backup."""

    format: int
    name: str
    taken_ms: int
    version: str
    """The version of redraft that took the backup."""
    cluster: str
    """The cluster's id."""
    shards: list[ShardCopy]
    config: File

    def size(self) -> int:
        """Bytes of all files, those of earlier backups included."""
        return sum(shard.size() for shard in self.shards)

    def time_ms(self) -> int:
        """The time of the newest entry in any of its shards."""
        return max(shard.time_ms for shard in self.shards)

    def all_files(self) -> Iterator[tuple[int, File]]:
        """Each file, and the shard that it is of; 0 for the config group."""
        yield 0, self.config
        for shard in self.shards:
            yield from ((shard.shard, file) for file in shard.files)


class Mirror:
    """Keeps a store's directory in step with a remote place, such as a bucket. This base class is for backups that lie
    in the directory itself, so it does nothing."""

    name = ""
    can_lock = True
    """Whether it is certain that only one process at a time writes here."""

    def bring(self, path: Path) -> None:
        """Fetch a file that is about to be read."""

    def keep(self, path: Path) -> None:
        """Upload a file that is new, or has grown."""

    def drop(self, path: Path) -> None:
        """Delete the remote copy of a file that was removed."""


class Store:
    """A directory of backups and archived logs."""

    def __init__(
        self, path: Path, *, makes: bool = False, mirror: Mirror | None = None, segment_bytes: int = 0
    ) -> None:
        """`segment_bytes`: how large a segment of the log may grow; 0: as usual. Raises UserError."""
        self.mirror = mirror or Mirror()
        self.name = self.mirror.name or str(path)
        """The store's location as the user gave it."""
        self.segment_bytes = segment_bytes or SEGMENT_BYTES
        if makes:
            with explained(path):
                make_directory(path)
        elif not path.is_dir():
            raise UserError(f"redraft: there is no directory {path}")
        self.path = path

    @contextmanager
    def lock(self, purpose: str, *, waits: bool) -> Iterator[None]:
        """Hold the directory's lock for a purpose. If another process holds it, wait with `waits`, or else raise
        InUseError."""
        with explained(self.path):
            file = (self.path / f".{purpose}.lock").open("ab")
        with file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
            except BlockingIOError as error:
                raise InUseError(f"redraft: another process does that already in {self.path}") from error
            yield

    # Backups.

    def backups(self) -> list[Backup]:
        """All backups, the oldest first. Raises DamagedDataError."""
        found = []
        for path in sorted(self.path.glob("*.json")):
            self.mirror.bring(path)
            try:
                backup = msgspec.json.decode(path.read_bytes(), type=Backup)
            except msgspec.MsgspecError as error:
                raise DamagedDataError(f"{path} is no backup: {error}") from error
            if backup.format > FORMAT:
                raise UserError(f"redraft: {path} has the format {backup.format}: a newer version has made it")
            found.append(backup)
        return found

    def next_name(self, now_ms: int) -> str:
        """The name of a backup that is finished now. It sorts behind all others even if the clock was set back, or
        `keep` would remove the newest backup."""
        for path in self.path.glob("*.json"):
            with suppress(ValueError):  # a backup that somebody has renamed
                now_ms = max(now_ms, (calendar.timegm(time.strptime(path.stem, _NAME)) + 1) * 1000)
        return name_of(now_ms)

    def find(self, name: str = "") -> Backup:
        """A backup by its name; the newest one without a name. Raises UserError."""
        backups = self.backups()
        for backup in reversed(backups):
            if name in ("", backup.name):
                return backup
        raise UserError(f"redraft: there is no backup {name or 'yet'} in {self.name}")

    def finish(self, backup: Backup) -> None:
        """Write a backup's JSON file, which makes the backup exist. All its other files must be there."""
        path = self.path / f"{backup.name}.json"
        self._write(path, [msgspec.json.format(msgspec.json.encode(backup))])

    def keep(self, count: int) -> None:
        """Remove all but the last `count` backups. A backup that only adds new shards to another one
        (`Taker.with_new_shards`) counts as one with it."""
        backups = self.backups()
        first_ms = sorted({backup.taken_ms for backup in backups})[-count:][0]
        self.remove(backup for backup in backups if backup.taken_ms < first_ms)

    def remove(self, backups: Iterable[Backup]) -> None:
        """Remove backups, and the files and entries that no other one needs."""
        for backup in backups:
            self._remove(self.path / f"{backup.name}.json")
        sync_directory(self.path)
        left = self.backups()
        needed = {self.file_path(shard, file) for backup in left for shard, file in backup.all_files()}
        for path in self.path.glob(f"{FILES}/*/*"):
            if path not in needed:
                self._remove(path)
        for shard, history in self._logs():
            copied = [{copy.shard: copy for copy in backup.shards} for backup in left]
            new = ShardCopy(shard, 0, 0, 0, [])  # to a backup that is older than the shard
            copies = [shards.get(shard, new) for shards in copied]
            first = min((copy.index for copy in copies if copy.history == history), default=FOREVER if left else 0)
            segments = self.segments(shard, history)
            for path, after in zip(segments, [*(int(each.name) for each in segments[1:]), FOREVER], strict=True):
                if after <= first + 1:
                    self._remove(path)

    def _remove(self, path: Path) -> None:
        path.unlink(missing_ok=True)
        self.mirror.drop(path)

    # Files.

    def file_path(self, shard: int, file: File) -> Path:
        """Where a file of a shard is, or would be."""
        return self.path / FILES / str(shard) / f"{file.name}-{file.crc:08x}"

    def has(self, shard: int, file: File) -> bool:
        """Whether a file is there and has the right size; `is_whole` also checks its contents."""
        path = self.file_path(shard, file)
        return path.exists() and path.stat().st_size == file.size

    def add(self, shard: int, file: File, pieces: Iterable[bytes]) -> None:
        """Add a file. Raises DamagedDataError if the pieces do not have the file's CRC."""
        path = self.file_path(shard, file)
        crc = self._write(path, pieces)
        if crc != file.crc:
            self._remove(path)
            raise DamagedDataError(f"the file {file.name} of shard {shard} has not arrived as it was sent")

    def is_whole(self, shard: int, file: File) -> bool:
        """Whether a file is there and has the bytes that it had."""
        if not self.has(shard, file):
            return False
        self.mirror.bring(self.file_path(shard, file))
        return crc_of(self.file_path(shard, file)) == file.crc

    def _write(self, path: Path, pieces: Iterable[bytes]) -> int:
        """Write a file atomically and durably, and return the CRC-32 of its bytes."""
        part, crc = path.with_name(f".{path.name}.part"), 0
        with explained(path):
            make_directory(path.parent)
            try:
                with part.open("wb") as file:
                    for piece in pieces:
                        file.write(piece)
                        crc = zlib.crc32(piece, crc)
                    file.flush()
                    os.fsync(file.fileno())
                part.rename(path)
            finally:
                part.unlink(missing_ok=True)
            sync_directory(path.parent)
        self.mirror.keep(path)
        return crc

    # The log.

    def log_path(self, shard: int, history: int) -> Path:
        """The folder of a shard's entries."""
        return self.path / LOG / (f"{shard}.{history}" if history else str(shard))

    def _logs(self) -> list[tuple[int, int]]:
        """The shards and histories that there are entries of."""
        names = (re.fullmatch(r"(\d+)(?:\.(\d+))?", path.name) for path in self.path.glob(f"{LOG}/*"))
        return sorted((int(name[1]), int(name[2] or 0)) for name in names if name)

    def segments(self, shard: int, history: int = 0) -> list[Path]:
        """The files with entries of a shard, in order."""
        return sorted(path for path in self.log_path(shard, history).glob("*") if path.name.isdecimal())

    def keep_damaged(self, segment: Path) -> Path:
        """Copy a damaged segment to a name that nothing reads or removes, and return that. The node may not have the
        entries behind the damage any more."""
        kept = segment.with_name(f"{segment.name}.damaged-{crc_of(segment):08x}")
        self._write(kept, [segment.read_bytes()])
        return kept

    def entries(self, shard: int, first: int, history: int = 0) -> Iterator[Entry]:
        """The entries of a shard from an index on, as far as there is no gap. A record that is cut off or damaged is
        the end."""
        segments = self.segments(shard, history)
        for place, path in enumerate(segments):
            if place + 1 < len(segments) and int(segments[place + 1].name) <= first:
                continue
            self.mirror.bring(path)
            for _, entries in _records(path):
                for entry in entries:
                    if entry.index == first:
                        yield entry
                        first += 1
                    elif entry.index > first:
                        return

    def end(self, copy: ShardCopy) -> Last:
        """The last archived entry of a copy's history: the end of its log, or the copy's own entry if that is later."""
        last = Last(Index(copy.index), Term(copy.term))
        for path in self.segments(copy.shard, copy.history)[-2:]:  # the last one may have nothing whole
            self.mirror.bring(path)
            for _, entries in _records(path):
                if entries[-1].index >= last.index:
                    last = Last.of(entries[-1])
        return last

    def restorable_until_ms(self, backup: Backup) -> int:
        """The time up to which every moment after a backup can be restored: the earliest at which any shard's log is
        cut (`is_cut`), or else that of the last archived entry."""
        ends = [self._end(copy) for copy in backup.shards]
        return min((time_ms for time_ms, is_cut in ends if is_cut), default=max(time_ms for time_ms, _ in ends))

    def is_cut(self, backup: Backup) -> bool:
        """Whether the log that follows a backup breaks off in any shard: archived entries are missing or damaged, or
        the shard has lost entries, and has another history since."""
        return any(is_cut for _, is_cut in map(self._end, backup.shards))

    def _end(self, copy: ShardCopy) -> tuple[int, bool]:
        """The time of the last entry that follows a copy without a gap, and whether the log is cut there: later
        entries, or another history, exist but cannot follow this copy."""
        time_ms, index = copy.time_ms, copy.index
        for entry in self.entries(copy.shard, copy.index + 1, copy.history):
            index = entry.index
            if entry.kind is EntryKind.NORMAL and entry.data:
                time_ms = header(entry.data).time_ms
        if any(each.shard == copy.shard and each.history > copy.history for each in self._newest_copies()):
            return time_ms, True
        segments = self.segments(copy.shard, copy.history)
        return time_ms, bool(segments) and (int(segments[-1].name) > index + 1 or _damaged_after(segments[-1]) >= 0)

    def _newest_copies(self) -> list[ShardCopy]:
        return [copy for backup in self.backups()[-1:] for copy in backup.shards]

    def damage_of_log(self) -> Iterator[tuple[int, str]]:
        """What is wrong with the entries of each shard: a shard, and a reason."""
        for shard, history in self._logs():
            segments = self.segments(shard, history)
            for path in segments:
                self.mirror.bring(path)
                end = _damaged_after(path, is_last=path == segments[-1])
                if end >= 0:
                    yield shard, f"{path.relative_to(self.path)} is damaged after {end} bytes"


class InUseError(UserError):
    """Another process is at work in the directory."""


class LogWriter:
    """Adds entries of one history of a shard."""

    def __init__(self, store: Store, shard: int, history: int = 0) -> None:
        self._store = store
        self.history = history
        self._directory = store.log_path(shard, history)
        make_directory(self._directory)
        self.next = Index(0)
        """The index of the entry that is wanted next; 0 where there is none yet."""
        self.last = Last(Index(0))
        """The entry before `next`."""
        self._path: Path | None = None
        if segments := store.segments(shard, history):
            self._path, end = segments[-1], 0
            store.mirror.bring(self._path)
            self.next = Index(int(self._path.name))
            for end, entries in _records(self._path):  # noqa: B007
                self.next = Index(entries[-1].index + 1)
            if _damaged_after(self._path) >= 0:
                kept = store.keep_damaged(self._path)
                print(
                    f"redraft: entries from {self.next} on are damaged, and fetched again: see {kept}", file=sys.stderr
                )
            os.truncate(self._path, end)  # that, or what was being written when the power failed
            before = Index(self.next - 1)
            self.last = next(map(Last.of, store.entries(shard, before, history)), Last(before))
            if not store.mirror.can_lock:
                self._path = None

    def begin_at(self, index: Index, term: Term = UNKNOWN) -> None:
        """Begin a new segment at `index`, after a gap or in an empty log. `term` is that of the entry before it."""
        self.next, self.last, self._path = index, Last(Index(index - 1), term), None

    def add(self, entries: list[Entry]) -> None:
        """Append entries, and make them durable."""
        assert entries[0].index == self.next
        if self._path is None or self._path.stat().st_size >= self._store.segment_bytes:
            self._path = self._directory / f"{entries[0].index:020d}"
        data = msgspec.msgpack.encode(entries)
        is_new = not self._path.exists()
        with explained(self._path):
            with self._path.open("ab") as file:
                file.write(_RECORD.pack(len(data), zlib.crc32(data)) + data)
                file.flush()
                os.fsync(file.fileno())
            if is_new:
                sync_directory(self._directory)
        self._store.mirror.keep(self._path)
        self.next, self.last = Index(entries[-1].index + 1), Last.of(entries[-1])


@contextmanager
def explained(path: Path) -> Iterator[None]:
    """Turn an OSError, such as that of a full disk, into a UserError that names `path`."""
    try:
        yield
    except OSError as error:
        raise UserError(f"redraft: {path}: {error.strerror}") from error


def _records(path: Path) -> Iterator[tuple[int, list[Entry]]]:
    """Where each whole record of a segment ends, and its entries."""
    with path.open("rb") as file:
        while len(head := file.read(_RECORD.size)) == _RECORD.size:
            size, crc = _RECORD.unpack(head)
            data = file.read(size)
            if not size or len(data) < size or zlib.crc32(data) != crc:  # a file may end in zeros when the power fails
                return
            yield file.tell(), _entries.decode(data)


def _damaged_after(path: Path, *, is_last: bool = True) -> int:
    """Where the whole records of a segment end, if damage follows; else -1. In the last segment, a record that was
    still being written is no damage."""
    end = 0
    for end, _ in _records(path):  # noqa: B007
        pass
    with path.open("rb") as file:
        file.seek(end)
        rest = file.read()
    size = _RECORD.unpack_from(rest)[0] if len(rest) >= _RECORD.size else 0
    is_at_end = not size or _RECORD.size + size >= len(rest)
    is_cut_off = is_last and is_at_end and (_breaks_off(rest) or not _may_have_record(rest[1:]))
    return -1 if not rest or is_cut_off else end


def _breaks_off(data: bytes) -> bool:
    """Whether some bytes are the beginning of one record, and then zeros at most. Its entries tell that by their own
    lengths, so a client's value is not taken for a further record."""
    if not _RECORD_BEGINNING.match(data):
        return False
    try:
        _entries.decode(data[_RECORD.size :].rstrip(b"\0"))
    except msgspec.DecodeError as error:
        return str(error) == "Input data was truncated"  # msgspec has no type for it
    return False


def _may_have_record(data: bytes) -> bool:
    """Whether a whole record stands anywhere in some bytes, or it takes too long to rule that out. None does behind one
    that was still being written."""
    left_bytes = _MOST_PASSES * len(data)
    for found in _RECORD_BEGINNING.finditer(data):
        size, crc = _RECORD.unpack_from(data, found.start())
        begin = found.start() + _RECORD.size
        if 0 < size <= len(data) - begin:
            left_bytes -= size
            if left_bytes < 0 or zlib.crc32(memoryview(data)[begin : begin + size]) == crc:
                return True
    return False


def name_of(now_ms: int) -> str:
    """The name of a backup that is taken now. Names sort by time.

    >>> name_of(0)
    '19700101T000000Z'
    """
    return time.strftime(_NAME, time.gmtime(now_ms // 1000))
