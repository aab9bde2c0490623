"""The data directory: its layout, its lock, its format.

```
LOCK              held by the process that uses the directory; holds its process id
node.json         format version, node id, cluster id, incarnation; with a checksum, and a copy, node.json.2
peers.json        the incarnations of the nodes that this one has met
lives.json        what the logs had at the last starts, and what the node has forgotten (see `node.peers.amnesia`)
promises.json     what the other nodes are known to have promised; it may be behind
joining.json      the incarnation by which a new node asks a cluster to take it in; gone when it is told who it is
log/              the Raft logs of all groups
log.aside-1/      a log that is being made anew, or the damaged one that it has replaced (see `log_store`)
shard-1/image/    the image of the shard whose group is 1
```
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import secrets
import shutil
import struct
import zlib
from pathlib import Path
from typing import TypeVar

import msgspec

from redraft.errors import DamagedDataError, DirectoryInUseError, StorageError
from redraft.ids import GroupId, NodeId
from redraft.storage.locked import LockedDirectory

FORMAT = 3
FORMAT_WITH_CHECKSUMS = 2
"""Format 2 differs only in that its log has no sideloaded entries. In format 1, entries have no checksums either."""
STATX_BTIME = 0x800
"""The flag of statx (linux/stat.h) that asks for a file's birth time, and says that the answer has it."""
AT_FDCWD = -100
RENAME_EXCHANGE = 2
"""The flag of renameat2 (linux/fs.h) by which two names change places."""
IDENTITY_FILES = ("node.json", "node.json.2")
JOINING_FILE = "joining.json"
OWN_NAMES = ("LOCK", "node.*", "peers.*", "lives.*", "promises.*", "joining.*", "log", "log.aside-*", "shard-*")
"""Patterns of the names that a node creates in its directory."""
CHECKSUM = b',"crc32":'
"""The last field of these files: a checksum of all before it. A file without it was written by an older version, or
edited."""
T = TypeVar("T")


class NodeIdentity(msgspec.Struct, frozen=True):
    """Which node wrote the directory, and of which cluster it is."""

    format: int
    node_id: int
    cluster_id: str
    first_voters: list[int] = []
    """The voters that the logs of the config group and of the first shard begin with: who founded the cluster. Empty
    for a node that founded it alone."""
    addresses: dict[int, str] = {}
    """The addresses of the nodes when this one was made. They count until the config table has some."""
    incarnation: str = ""
    """A random name of the directory, from when it was made. A node that comes back with another has lost its data."""
    recovering: bool = False
    """The node is being made a cluster of its own; a start that finds this completes it (see `server.recovery.force_new_cluster`)."""
    founding: bool = False
    """Whether the node is founding a cluster with others, and not all of them have let it in yet. Until then it has no
    vote and no data."""
    shards: int = 1
    """How many shards the cluster has, as far as the node has heard; each has a directory of its own."""
    replicas: int = 0
    """How many nodes hold each of them; 0: all."""
    first_shards: int = 0
    """How many the cluster was founded with, if that is not all of them; else 0."""
    outdated: bool = False
    """Whether the directory is a copy from when the node was alone, and others have joined the cluster since
    (`OldCopyError`)."""
    removed: bool = False
    """Whether the node was taken out of its cluster, as far as it has heard: nobody counts on what it has."""
    unfinished: bool = False
    """Whether the directory is still being made of copies (`server.recovery.restore`): it lacks what is not there yet."""
    incarnations: dict[int, str] = {}
    """The incarnations of the members when this node joined, as the cluster has told them."""


class DataDirectory(LockedDirectory):
    """A running node's directory."""

    def __init__(self, path: Path, first: NodeIdentity | None = None) -> None:
        """Lock the directory. If it is not there, make it, with the identity `first`. Raises StorageError in a
        sentence for people."""
        super().__init__(path)
        self._first = first or alone()
        try:
            make_directory(path)
            self._lock = self._acquire()
            self.identity = self._identify()
        except OSError as error:
            self.close()
            raise _explained(path, error) from error
        except StorageError:
            self.close()
            raise

    def met(self) -> dict[NodeId, str]:
        """The incarnations of the nodes that this one has met, or was told of. Raises DamagedDataError."""
        return read_peers(self.path, self.identity)

    def remember(self, node: NodeId, incarnation: str) -> None:
        """Keep the incarnation of a node that was met. Raises StorageError."""
        try:
            _write_json(self.path / "peers.json", {**self.met(), node: incarnation})
        except OSError as error:
            raise _explained(self.path, error) from error

    def lives(self) -> bytes | None:
        """What was kept of the node's starts. Raises StorageError."""
        return self._read_or_none("lives.json")

    def keep_lives(self, data: bytes) -> None:
        """Keep what there is to know of the node's starts; durable. This is a start's first write, so it also rewrites
        a damaged copy of the identity. Raises StorageError."""
        try:
            if not all(_is_whole(self.path / name) for name in IDENTITY_FILES):
                self._write(self.identity)
            write_file(self.path / "lives.json", data)
        except OSError as error:
            raise _explained(self.path, error) from error

    def promises(self) -> bytes | None:
        """What was kept of other nodes' promises. Raises StorageError."""
        return self._read_or_none("promises.json")

    def keep_promises(self, data: bytes) -> None:
        """Keep what others have promised; a power cut may lose it. Raises StorageError."""
        path = self.path / "promises.json"
        temporary = path.with_suffix(".new")
        try:
            temporary.write_bytes(data)
            temporary.replace(path)
        except OSError as error:
            raise _explained(self.path, error) from error

    def born_ns(self) -> int:
        """When the directory was made, or this copy of it: the birth of its lock file, which only a copy changes.

        0 where the file system does not tell."""
        return _birth_ns(self.path / "LOCK")

    def _read_or_none(self, name: str) -> bytes | None:
        try:
            return (self.path / name).read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _explained(self.path, error) from error

    @property
    def log_path(self) -> Path:
        """Where the logs are."""
        return self.path / "log"

    @property
    def has_log_checksums(self) -> bool:
        """Whether the directory's format lets entries of the log have checksums."""
        return self.identity.format >= FORMAT_WITH_CHECKSUMS

    @property
    def may_sideload(self) -> bool:
        """Whether the directory's format lets entries of the log be sideloaded."""
        return self.identity.format > FORMAT_WITH_CHECKSUMS

    def raise_format(self, format: int) -> None:
        """Declare the directory to be of a later format, durably; older versions refuse it from then on. Raises
        StorageError."""
        self.become(msgspec.structs.replace(self.identity, format=format))

    def image_path(self, group: GroupId) -> Path:
        """Where a shard's image is."""
        return self.path / f"shard-{group}" / "image"

    def _acquire(self) -> int:
        lock = os.open(self.path / "LOCK", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            reason = _holder(lock)
            os.close(lock)
            raise DirectoryInUseError(f"the data directory {self.path} is {reason}") from error
        os.ftruncate(lock, 0)
        os.pwrite(lock, f"{os.getpid()}\n".encode(), 0)
        return lock

    def _identify(self) -> NodeIdentity:
        identity = read_identity(self.path)
        if identity is not None:
            if identity.unfinished:
                raise StorageError(f"{self.path} has not all that it was to have: delete it, and restore it again")
            # The log is made before any image: an image without one is what is left of a node.
            if not self.log_path.exists() and any(self.path.glob("shard-*")):
                raise DamagedDataError(f"the data directory {self.path} has data but no log: {self.log_path} is gone")
            if not (identity.founding or identity.removed):
                (self.path / JOINING_FILE).unlink(missing_ok=True)
            return identity
        if self.log_path.exists():
            raise DamagedDataError(f"the data directory {self.path} has a log but no node.json")
        self._write(self._first)
        return self._first

    def begin_anew(self, first: NodeIdentity) -> None:
        """Give the directory to another node. The old one has founded and promised nothing yet, or was removed from its
        cluster. A power cut leaves the old node, perhaps without its data, or the new one. Raises StorageError."""
        assert self.identity.founding or self.identity.removed
        try:
            for name in ("peers.json", "lives.json", "promises.json"):
                (self.path / name).unlink(missing_ok=True)
            for path in (*self.path.glob("shard-*"), self.log_path):
                if path.exists():
                    shutil.rmtree(path)
            sync_directory(self.path)
        except OSError as error:
            raise _explained(self.path, error) from error
        self.become(first)

    def become(self, identity: NodeIdentity) -> None:
        """Change who writes the directory; durable, and whole or not at all. Raises StorageError."""
        try:
            self._write(identity)
        except OSError as error:
            raise _explained(self.path, error) from error
        self.identity = identity

    def _write(self, identity: NodeIdentity) -> None:
        text = msgspec.json.encode(identity)[:-1]
        data = b"%b%b%d}\n" % (text, CHECKSUM, zlib.crc32(text))
        # The first file counts, and is written last: a power cut between the two leaves the old identity.
        for name in reversed(IDENTITY_FILES):
            write_file(self.path / name, data)
        (self.path / JOINING_FILE).unlink(missing_ok=True)


def alone(shards: int = 1, replicas: int = 0) -> NodeIdentity:
    """The identity of the first node of a new cluster."""
    return NodeIdentity(
        FORMAT, 1, secrets.token_hex(20), incarnation=new_incarnation(), shards=shards, replicas=replicas
    )


def new_incarnation() -> str:
    """A name for a directory that is being made."""
    return secrets.token_hex(10)


def joining_incarnation(path: Path) -> str:
    """The incarnation by which the node of a directory asks a cluster to take it in: the same however often it asks and
    is started meanwhile, so that it is taken in once. Raises StorageError."""
    file = path / JOINING_FILE
    incarnation = _read_json(file, str)
    if incarnation is None:
        incarnation = new_incarnation()
        try:
            make_directory(path)
            _write_json(file, incarnation)
        except OSError as error:
            raise _explained(path, error) from error
    return incarnation


def _read_json(path: Path, kind: type[T]) -> T | None:
    """What a file holds; None where it is not there. Raises StorageError, DamagedDataError."""
    try:
        if not path.exists():
            return None
        data = path.read_bytes()
        if CHECKSUM in data and not _is_whole(path):
            raise DamagedDataError(f"{path} is damaged: its checksum differs")
        return msgspec.json.decode(data, type=kind)
    except OSError as error:
        raise _explained(path.parent, error) from error
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DamagedDataError(f"{path} is damaged: {error}") from error


def _is_whole(path: Path) -> bool:
    """Whether a file of `IDENTITY_FILES` is there and has what was written."""
    try:
        text, mark, rest = path.read_bytes().rpartition(CHECKSUM)
    except OSError:
        return False
    return bool(mark) and rest == b"%d}\n" % zlib.crc32(text)


def _write_json(path: Path, content: object) -> None:
    """Replace a file, durably. Raises OSError."""
    write_file(path, msgspec.json.encode(content) + b"\n")


def write_file(path: Path, data: bytes) -> None:
    """Replace a file, durably: a power cut leaves it whole, or as it was. Raises OSError."""
    temporary = path.with_suffix(".new")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


def read_peers(directory: Path, identity: NodeIdentity) -> dict[NodeId, str]:
    """The incarnations of the peers that a directory records. Raises StorageError, DamagedDataError."""
    told = {NodeId(node): incarnation for node, incarnation in identity.incarnations.items()}
    return told | (_read_json(directory / "peers.json", dict[NodeId, str]) or {})


def read_identity(directory: Path) -> NodeIdentity | None:
    """The identity that a directory has; None if no node has written to it. Raises StorageError, DamagedDataError."""
    first, copy = (directory / name for name in IDENTITY_FILES)
    try:
        identity = _read_json(first, NodeIdentity)
    except DamagedDataError:
        if not _is_whole(copy):
            raise
        identity = None
    if identity is None and _is_whole(copy):
        identity = _read_json(copy, NodeIdentity)
    if identity is not None and identity.format > FORMAT:
        raise StorageError(
            f"the data directory {directory} was written by a newer version (format {identity.format};"
            f" this one reads up to {FORMAT})"
        )
    return identity


def _holder(lock: int) -> str:
    """Who holds a lock that was refused. Only a process that writes holds it alone, and has put its id into it."""
    try:
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        holder = os.read(lock, 32).decode(errors="replace").strip() or "unknown"
        return f"in use by another process (pid {holder})"
    return "being looked at by another process; it is free when that ends"


def _birth_ns(path: Path) -> int:
    """When a file was made, by the file system's clock; 0 where that is not told. Python's os.stat lacks it."""
    statx = getattr(ctypes.CDLL(None), "statx", None)
    # struct statx: what is told is a bit of its first 4 bytes, the birth 8 bytes of seconds and 4 of nanoseconds at 80.
    found = ctypes.create_string_buffer(256)
    if statx is None or statx(AT_FDCWD, os.fsencode(path), 0, STATX_BTIME, found) != 0:
        return 0
    told, seconds, ns = struct.unpack_from("=I76xqI", found.raw)
    return seconds * 1_000_000_000 + ns if told & STATX_BTIME else 0


def make_directory(path: Path) -> None:
    """Make a directory and those above it that are missing; after a power cut they are still there. Raises OSError."""
    missing = [path]
    while not missing[-1].exists():
        missing.append(missing[-1].parent)
    path.mkdir(parents=True, exist_ok=True)
    for existing in missing[1:]:
        sync_directory(existing)


def exchange(one: Path, other: Path) -> None:
    """Have two directories that stand side by side change places: durably, and both or neither. Raises OSError."""
    rename = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
    if rename is None or rename(AT_FDCWD, os.fsencode(one), AT_FDCWD, os.fsencode(other), RENAME_EXCHANGE) != 0:
        number = errno.ENOSYS if rename is None else ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    sync_directory(one.parent)


def sync_file(path: Path) -> None:
    """Make a file's bytes durable. Raises OSError."""
    sync_directory(path)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _explained(path: Path, error: OSError) -> StorageError:
    reasons = {
        errno.EACCES: "this user may not write to it",
        errno.EPERM: "this user may not write to it",
        errno.EROFS: "its file system is read-only",
        errno.ENOSPC: "its file system is full",
        errno.ENOTDIR: "it, or a part of its path, is not a directory",
        errno.EEXIST: "it is not a directory",
    }
    reason = reasons.get(error.errno or 0, error.strerror or str(error))
    return StorageError(f"the data directory {path} cannot be used: {reason}")
