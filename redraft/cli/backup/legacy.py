"""Reading the archived logs of backup formats 1 and 2.

A segment is `log/SHARD[.HISTORY]/FIRST-INDEX`, and its records are bare lists of entries. Nothing records where a log
must end, so a missing tail cannot be told from an idle shard. Gaps and corrupt records can be detected.
"""

from __future__ import annotations

import re
import zlib
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress

import msgspec

from redraft.cli.backup.read_ahead import ReadAhead
from redraft.cli.backup.records import FRAME, ShardCopy, frames
from redraft.cli.backup.segments import BrokenLogError
from redraft.cli.backup.store import Store
from redraft.raft.messages import Entry

CAVEAT = "written by an older version, which did not record where each shard's log must end"
SEGMENT = re.compile(r"log/\d+(?:\.\d+)?/(\d{20})")
_RECORD_START = re.compile(rb"(?=.{8}(?:[\x91-\x9f]|\xdc..|\xdd....)\x94)", re.DOTALL)
"""Where a record may start: after the frame header, msgpack opens a list and in it an entry of four fields."""
_MAX_PASSES = 64
"""Bounds the checksum work of a search for records: a client's value may look like one at every tenth byte."""
_entries = msgspec.msgpack.Decoder(list[Entry])


def folder_of(copy: ShardCopy) -> str:
    """The folder of the log that follows an image."""
    return f"log/{copy.shard}.{copy.history}/" if copy.history else f"log/{copy.shard}/"


def segments_after(copy: ShardCopy, keys: Iterable[str]) -> list[str]:
    """Those of `keys` that may hold entries after an image, in order."""
    found = sorted(key for key in keys if key.startswith(folder_of(copy)) and SEGMENT.fullmatch(key))
    return found[max(0, sum(int(key[-20:]) <= copy.index + 1 for key in found) - 1) :]


def is_segment(key: str, data: bytes) -> bool:
    """Whether a file starts with a valid record of the entry that it is named after."""
    with suppress(msgspec.MsgspecError):
        for record in frames(data):
            return any(entry.index == int(key[-20:]) for entry in _entries.decode(record)[:1])
    return False


def read_log(store: Store, copy: ShardCopy, restarts: Iterable[int] = ()) -> Iterator[Entry]:
    """The entries after an image. `restarts` are the indexes of later images: the log ends without an error at a gap
    that one of them closes. Raises BrokenLogError, StoreError."""
    with closing(ReadAhead(store)) as reader:
        yield from _read_log(reader, store.objects.sizes(folder_of(copy)), copy, restarts)


def _read_log(reader: ReadAhead, sizes: dict[str, int], copy: ShardCopy, restarts: Iterable[int]) -> Iterator[Entry]:
    index, term, problem = copy.index, copy.term, ""
    upcoming = deque((key, sizes[key]) for key in segments_after(copy, sizes))
    while upcoming:
        key, _ = upcoming.popleft()
        if (first := int(key[-20:])) > index + 1:
            if first - 1 not in restarts:
                problem = problem or f"entries {index + 1} to {first - 1} are missing"
            break
        data, end = reader.read(key, upcoming), 0
        if any(frames(data)) and not is_segment(key, data):
            raise BrokenLogError(f"{key} belongs to another log")
        for record in frames(data):
            end += FRAME.size + len(record)
            for entry in _entries.decode(record):
                if entry.index <= index:
                    continue
                if entry.index > index + 1 or entry.term < term:
                    raise BrokenLogError(f"{key} does not continue entry {index}")
                index, term = entry.index, entry.term
                yield entry
        problem = "" if _is_torn_write(data[end:]) else f"{key} is corrupt after {end} bytes"
    if problem:
        raise BrokenLogError(problem)


def _is_torn_write(rest: bytes) -> bool:
    """Whether the bytes after the last valid record are at most one unfinished record."""
    size = FRAME.unpack_from(rest)[0] if len(rest) >= FRAME.size else 0
    if size and (FRAME.size + size < len(rest) or (FRAME.size + size == len(rest) and rest[-1])):
        return False
    return _is_truncated(rest) or not _may_have_record(rest[1:])


def _is_truncated(data: bytes) -> bool:
    """Whether `data` is the start of one record, followed by zeros at most. The entries' own lengths decide, so a
    client's value is not mistaken for another record."""
    if not _RECORD_START.match(data):
        return False
    try:
        _entries.decode(data[FRAME.size :].rstrip(b"\0"))
    except msgspec.DecodeError as error:
        return str(error) == "Input data was truncated"  # msgspec has no type for it
    return False


def _may_have_record(data: bytes) -> bool:
    """Whether `data` contains a valid record, or ruling that out would take too long."""
    left_bytes = _MAX_PASSES * len(data)
    for found in _RECORD_START.finditer(data):
        size, crc = FRAME.unpack_from(data, found.start())
        begin = found.start() + FRAME.size
        if 0 < size <= len(data) - begin:
            left_bytes -= size
            if left_bytes < 0 or zlib.crc32(memoryview(data)[begin : begin + size]) == crc:
                return True
    return False
