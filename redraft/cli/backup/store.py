"""The layout of a backup location.

```
20261223T210500Z.json               a backup's manifest, written after everything that it names
files/1/000012.sst-CRC              an image file of shard 1, stored once for all backups
chains/CHAIN.head                   what a chain must contain (`records.Head`)
chains/CHAIN.config-CRC             the metadata log that the head names
log/1/FIRST[-LAST]-CHAIN-NONCE      a segment of shard 1's log (`segments`)
```
"""

from __future__ import annotations

import calendar
import os
import re
import time
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import structs

from redraft.cli.backup.objects import UNFINISHED, Directory, MissingError, Objects
from redraft.cli.backup.records import FORMAT, Backup, Head, frame, frames
from redraft.cli.backup.s3 import Bucket
from redraft.cli.common.temp_dir import scratch
from redraft.config.archive_location import parse_location
from redraft.config.scalar_types import OptionError
from redraft.errors import EXIT_USAGE, CorruptDataError, UserError
from redraft.server.persistence.snapshot_files import File, crc_of

FILES, LOG, CHAINS = "files/", "log/", "chains/"
_NAME = "%Y%m%dT%H%M%SZ"
_MANIFEST = re.compile(r"\d{8}T\d{6}Z\.json")


class IncompatibleError(UserError):
    """The location belongs to another cluster or a newer version. Retrying does not help."""


class Catalog(NamedTuple):
    """The manifests at a location."""

    backups: list[Backup]
    """Oldest first."""
    corrupt: list[str]
    """The keys of unreadable manifests."""


class _Versioned(msgspec.Struct):
    format: int


def file_key(shard: int, file: File) -> str:
    """The key of a backup's file."""
    return f"{FILES}{shard}/{file.name}-{file.crc:08x}"


def head_key(chain: str) -> str:
    """The key of a chain's head."""
    return f"{CHAINS}{chain}.head"


def config_key(chain: str, file: File) -> str:
    """The key of a chain's metadata log."""
    return f"{CHAINS}{chain}.config-{file.crc:08x}"


class Store:
    """Manifests, heads and files at one location. All methods raise StoreError."""

    def __init__(self, objects: Objects) -> None:
        self.objects, self.name = objects, objects.name
        self._expected: dict[str, int] = {}
        """The sizes of the objects that this process has written, or seen in `lost_objects`."""
        self._deleted: set[str] = set()
        """What this process has deleted since the last call of `lost_objects`."""

    def read(self, key: str) -> bytes:
        """An object's bytes. Raises MissingError."""
        with self.objects.fetch(key) as path:
            return path.read_bytes()

    def write(self, key: str, data: bytes, offset: int = 0) -> None:
        """Create an object, or append to one of `offset` bytes."""
        if offset:
            self.objects.append(key, offset, data)
        else:
            self.objects.put(key, [data])
        self._expected[key] = offset + len(data)

    def delete(self, key: str) -> None:
        """Delete an object."""
        self._deleted.add(key)
        self.objects.delete(key)

    def lost_objects(self) -> list[str]:
        """The objects that something else has deleted or truncated since the last call. Only lists the location."""
        before = self._expected.copy()
        found = {key: size for each in ("", FILES, LOG, CHAINS) for key, size in self.objects.sizes(each).items()}
        deleted = self._deleted.copy()  # other threads write and delete during the listing
        self._deleted -= deleted
        lost = [key for key, size in before.items() if found.get(key, -1) < size and key not in deleted]
        for key in found.keys() - before.keys():
            if not key.endswith((UNFINISHED, ".head", ".lock")):
                self._expected.setdefault(key, found[key])
        for key in (*lost, *deleted):
            self._expected.pop(key, None)
        return lost

    def catalog(self) -> Catalog:
        """Read all manifests. Other programs' JSON files are ignored. Raises IncompatibleError."""
        found = Catalog([], [])
        for key in sorted(self.objects.sizes()):
            if key.endswith(".json"):
                with suppress(MissingError):  # pruned since the listing
                    if backup := self._manifest(key):
                        found.backups.append(backup)
                    elif _MANIFEST.fullmatch(key):
                        found.corrupt.append(key)
        found.backups.sort(key=lambda backup: backup.name)
        return found

    def _manifest(self, key: str) -> Backup | None:
        data = self.read(key)
        try:
            version = msgspec.json.decode(data, type=_Versioned).format
            if version > FORMAT and _MANIFEST.fullmatch(key):
                raise IncompatibleError(f"{self.name}/{key} has format {version}: it needs a newer version")
            backup = msgspec.json.decode(data, type=Backup)
        except msgspec.MsgspecError, UnicodeDecodeError:
            return None
        is_legacy = version < FORMAT and not backup.chain
        return backup if backup.shards and (is_legacy or backup == backup.sealed()) else None

    def newest(self, cluster: str) -> Backup | None:
        """The newest backup, if any. Raises IncompatibleError if it is not of `cluster`."""
        for backup in self.catalog().backups[-1:]:
            if backup.cluster != cluster:
                raise IncompatibleError(
                    f"{self.name} has backups of another cluster, {backup.cluster}: use another location"
                )
            return backup
        return None

    def publish(self, backup: Backup) -> Backup:
        """Name a backup and write its manifest. The name sorts last even if the clock was set back."""
        seconds = backup.taken_ms // 1000
        for key in self.objects.sizes():
            with suppress(ValueError):
                seconds = max(seconds, calendar.timegm(time.strptime(key, f"{_NAME}.json")) + 1)
        backup = structs.replace(backup, name=time.strftime(_NAME, time.gmtime(seconds))).sealed()
        self.write(f"{backup.name}.json", msgspec.json.format(msgspec.json.encode(backup)))
        return backup

    def head(self, chain: str) -> Head | None:
        """A chain's head; None if it is missing or corrupt."""
        with suppress(MissingError, msgspec.MsgspecError):
            for record in frames(self.read(head_key(chain)) if chain else b""):
                head = msgspec.msgpack.decode(record, type=Head)
                return head if head.chain == chain else None
        return None

    def write_head(self, head: Head) -> None:
        """Replace a chain's head."""
        self.objects.put(head_key(head.chain), [frame(head)])

    def add(self, shard: int, file: File, pieces: Iterable[bytes]) -> None:
        """Store a backup's file. Raises CorruptDataError, and stores nothing, if its checksum is wrong."""

        def checked() -> Iterator[bytes]:
            crc = 0
            for piece in pieces:
                crc = zlib.crc32(piece, crc)
                yield piece
            if crc != file.crc:
                raise CorruptDataError(f"the file {file.name} of shard {shard} was corrupted in transfer")

        self.objects.put(file_key(shard, file), checked())
        self._expected[file_key(shard, file)] = file.size

    def checksum(self, key: str) -> int | None:
        """An object's CRC-32; None if it is missing."""
        try:
            with self.objects.fetch(key) as path:
                return crc_of(path)
        except MissingError:
            return None


@contextmanager
def opened(location: str, *, create: bool = False, keep_downloads: bool = False) -> Iterator[Store]:
    """Open a directory or bucket. With `keep_downloads`, fetched files stay valid until it is closed. Raises
    UserError."""
    try:
        parsed = parse_location(location)
    except OptionError as error:
        raise UserError(str(error), exit_code=EXIT_USAGE) from None
    if isinstance(parsed, Path):
        path = parsed if os.path.exists(parsed) else Path(os.path.expanduser(parsed))  # shells leave --to=~/x alone
        yield Store(Directory(path, create=create))
    else:
        with scratch("s3") as directory:
            yield Store(Bucket(parsed, directory, keep_downloads=keep_downloads))
