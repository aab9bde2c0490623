"""Layout, locking and format of the data directory.

```
LOCK              locked by the process using the directory; contains its pid
node.json         format version, node id, cluster id, incarnation; checksummed, with a copy in node.json.2
peers.json        incarnations of known peers
lives.json        log positions at recent boots, and any lost state (see `node.peers.amnesia`)
promises.json     peers' durability watermarks; may be stale
joining.json      the incarnation used in join requests; deleted once the node has an id
access.state      the users that the configuration last declared (see `features.users.access_state`)
sentinel.json     the last master, while Sentinel discovery is in use; may be stale
log/              the Raft logs of all groups
log.aside-1/      a log store being rebuilt, or the corrupt one it replaced (see `log_store`)
shard-1/image/    the image of shard 1
shard-1/indexes/  its saved search indexes, which are rebuilt if missing (see `features.search.runtime.saved_indexes`)
shard-1/effects/  its recent writes, for standbys and Redis replicas (see `features.standby.stream.effect_log`)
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

import msgspec

from redraft.errors import CorruptDataError, DirectoryInUseError, StorageError
from redraft.ids import GroupId, NodeId
from redraft.storage.locked import LockedDirectory

FORMAT = 3
FORMAT_WITH_CHECKSUMS = 2
"""Format 2 differs only in that its log has no sideloaded entries. In format 1, entries have no checksums either."""
STATX_BTIME = 0x800
"""The flag of statx (linux/stat.h) that asks for a file's birth time, and says that the answer has it."""
AT_FDCWD = -100
RENAME_EXCHANGE = 2
"""The renameat2 flag (linux/fs.h) that swaps two paths atomically."""
IDENTITY_FILES = ("node.json", "node.json.2")
JOINING_FILE = "joining.json"
ACCESS_FILE = "access.state"
OWN_NAMES = (
    "LOCK", "node.*", "peers.*", "lives.*", "promises.*", "joining.*", "access.state", "access.new", "log",
    "log.aside-*", "shard-*", "sentinel.json",
)  # fmt: skip
"""Patterns of the names that a node creates in its directory."""
CHECKSUM = b',"crc32":'
"""Last field of an identity file: a checksum of the preceding bytes. Absent in older or manually edited files."""


class NodeIdentity(msgspec.Struct, frozen=True):
    """Identifies the node and cluster that own a data directory."""

    format: int
    node_id: int
    cluster_id: str
    first_voters: list[int] = []
    """The initial voters of the metadata group and the first shard. Empty if the node bootstrapped alone."""
    addresses: dict[int, str] = {}
    """Peer addresses when the directory was created, used until the cluster metadata supplies them."""
    incarnation: str = ""
    """Random id generated with the directory. A node that returns with a different one has lost its data."""
    recovering: bool = False
    """Whether a forced recovery is in progress. Startup completes it (`server.recovery.force_new_cluster`)."""
    founding: bool = False
    """Whether the node is bootstrapping and not yet accepted by all initial members. Until then it has no vote or
    data."""
    shards: int = 1
    """The last known number of shards. Each has its own subdirectory."""
    replicas: int = 0
    """Replicas per shard; 0 means one on every node."""
    first_shards: int = 0
    """The shard count at bootstrap, or 0 if no shard was added since."""
    outdated: bool = False
    """Whether the directory is a stale copy from before other nodes joined (`OldCopyError`)."""
    removed: bool = False
    """Whether the node knows that it was removed from the cluster, so no peer relies on its data."""
    unfinished: bool = False
    """Whether a restore into this directory is incomplete (`server.recovery.restore`)."""
    incarnations: dict[int, str] = {}
    """The members' incarnations, as reported when this node joined."""
    inherits_password: bool = False
    """Whether `access.state` holds the default user's password (`server.startup.access_file`)."""
    settings: dict[str, str] = {}
    settings_version: int = 0
    """The values that the node last took from its cluster, and the metadata version that had them."""
    ready_revision: str = ""
    """The deployment's revision with which the node was last ready (`features.monitoring.readiness`)."""


class DataDirectory(LockedDirectory):
    """A running node's directory."""

    def __init__(self, path: Path, first: NodeIdentity | None = None) -> None:
        """Lock the directory, creating it with identity `first` if needed. Raises StorageError with a user-facing
        message."""
        super().__init__(path)
        self._first = first or alone()
        try:
            make_directory(path)
            self._lock = self._acquire()
            self.identity = self._identify()
        except OSError as error:
            self.close()
            raise _directory_error(path, error) from error
        except StorageError:
            self.close()
            raise

    def peer_incarnations(self) -> dict[NodeId, str]:
        """Return the incarnations of all known peers. Raises CorruptDataError."""
        return read_peers(self.path, self.identity)

    def save_incarnation(self, node: NodeId, incarnation: str) -> None:
        """Persist a peer's incarnation. Raises StorageError."""
        try:
            _write_json(self.path / "peers.json", {**self.peer_incarnations(), node: incarnation})
        except OSError as error:
            raise _directory_error(self.path, error) from error

    def read_boot_history(self) -> bytes | None:
        """Read the node's boot history, if any. Raises StorageError."""
        return self._read_or_none("lives.json")

    def save_boot_history(self, data: bytes) -> None:
        """Write the boot history durably. As the first write at startup, this also repairs a corrupt identity file.
        Raises StorageError."""
        try:
            if not all(_has_valid_checksum(self.path / name) for name in IDENTITY_FILES):
                self._write(self.identity)
            write_file(self.path / "lives.json", data)
        except OSError as error:
            raise _directory_error(self.path, error) from error

    def read_watermarks(self) -> bytes | None:
        """Read the saved peer watermarks, if any. Raises StorageError."""
        return self._read_or_none("promises.json")

    def save_watermarks(self, data: bytes) -> None:
        """Save the peer watermarks without an fsync. Raises StorageError."""
        path = self.path / "promises.json"
        temporary = path.with_suffix(".new")
        try:
            temporary.write_bytes(data)
            temporary.replace(path)
        except OSError as error:
            raise _directory_error(self.path, error) from error

    def read_access_state(self) -> bytes | None:
        """Read the node's access state, if any. Raises StorageError."""
        return self._read_or_none(ACCESS_FILE)

    def born_ns(self) -> int:
        """Return the lock file's birth time, which changes only if the directory is copied; 0 if unsupported."""
        return _birth_ns(self.path / "LOCK")

    def _read_or_none(self, name: str) -> bytes | None:
        try:
            return (self.path / name).read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            raise _directory_error(self.path, error) from error

    @property
    def log_path(self) -> Path:
        """The path of the log store."""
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
        """Durably upgrade the directory format. Older versions then refuse to open it. Raises StorageError."""
        self.set_identity(msgspec.structs.replace(self.identity, format=format))

    def image_path(self, group: GroupId) -> Path:
        """Return the path of a shard's image."""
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
                raise StorageError(f"{self.path} holds an incomplete restore: delete it, and restore it again")
            # The log is created before any image, so an image without a log means that files were lost.
            if not self.log_path.exists() and any(self.path.glob("shard-*")):
                raise CorruptDataError(
                    f"the data directory {self.path} has data but no log: {self.log_path} is missing"
                )
            if not (identity.founding or identity.removed):
                (self.path / JOINING_FILE).unlink(missing_ok=True)
            return identity
        if self.log_path.exists():
            raise CorruptDataError(f"the data directory {self.path} has a log but no node.json")
        self._write(self._first)
        return self._first

    def reinitialize(self, first: NodeIdentity) -> None:
        """Wipe the directory and give it a new identity. Raises StorageError.

        The old node must still be bootstrapping or have been removed. A crash leaves either the old identity, possibly
        without data, or the new one.
        """
        assert self.identity.founding or self.identity.removed
        try:
            for name in ("peers.json", "lives.json", "promises.json"):
                (self.path / name).unlink(missing_ok=True)
            for path in (*self.path.glob("shard-*"), self.log_path):
                if path.exists():
                    shutil.rmtree(path)
            sync_directory(self.path)
        except OSError as error:
            raise _directory_error(self.path, error) from error
        self.set_identity(first)

    def set_identity(self, identity: NodeIdentity) -> None:
        """Replace the identity atomically and durably. Raises StorageError."""
        try:
            self._write(identity)
        except OSError as error:
            raise _directory_error(self.path, error) from error
        self.identity = identity

    def _write(self, identity: NodeIdentity) -> None:
        text = msgspec.json.encode(identity)[:-1]
        data = b"%b%b%d}\n" % (text, CHECKSUM, zlib.crc32(text))
        # The primary file is written last, so a crash between the two leaves the old identity.
        for name in reversed(IDENTITY_FILES):
            write_file(self.path / name, data)
        (self.path / JOINING_FILE).unlink(missing_ok=True)


def alone(shards: int = 1, replicas: int = 0) -> NodeIdentity:
    """The identity of the first node of a new cluster."""
    return NodeIdentity(
        FORMAT, 1, secrets.token_hex(20), incarnation=new_incarnation(), shards=shards, replicas=replicas
    )


def new_incarnation() -> str:
    """Generate the random id of a new data directory."""
    return secrets.token_hex(10)


def joining_incarnation(path: Path) -> str:
    """Return the incarnation for join requests. It is persisted so that retries and restarts add the node only once.
    Raises StorageError."""
    file = path / JOINING_FILE
    incarnation = _read_json(file, str)
    if incarnation is None:
        incarnation = new_incarnation()
        try:
            make_directory(path)
            _write_json(file, incarnation)
        except OSError as error:
            raise _directory_error(path, error) from error
    return incarnation


def save_access_state(path: Path, data: bytes) -> None:
    """Write the access state durably. A joining node does so before it has an identity. Raises StorageError."""
    try:
        write_file(path / ACCESS_FILE, data)
    except OSError as error:
        raise _directory_error(path, error) from error


def _read_json[T](path: Path, kind: type[T]) -> T | None:
    """Decode a JSON file, or return None if it is missing. Raises StorageError, CorruptDataError."""
    try:
        if not path.exists():
            return None
        data = path.read_bytes()
        if CHECKSUM in data and not _has_valid_checksum(path):
            raise CorruptDataError(f"{path} is corrupt: checksum mismatch")
        return msgspec.json.decode(data, type=kind)
    except OSError as error:
        raise _directory_error(path.parent, error) from error
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise CorruptDataError(f"{path} is corrupt: {error}") from error


def _has_valid_checksum(path: Path) -> bool:
    """Whether an identity file exists and has a valid checksum."""
    try:
        text, mark, rest = path.read_bytes().rpartition(CHECKSUM)
    except OSError:
        return False
    return bool(mark) and rest == b"%d}\n" % zlib.crc32(text)


def _write_json(path: Path, content: object) -> None:
    """Replace a file, durably. Raises OSError."""
    write_file(path, msgspec.json.encode(content) + b"\n")


def write_file(path: Path, data: bytes) -> None:
    """Replace a file atomically and durably. Raises OSError."""
    temporary = path.with_suffix(".new")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


def read_peers(directory: Path, identity: NodeIdentity) -> dict[NodeId, str]:
    """The incarnations of the peers that a directory records. Raises StorageError, CorruptDataError."""
    reported = {NodeId(node): incarnation for node, incarnation in identity.incarnations.items()}
    return reported | (_read_json(directory / "peers.json", dict[NodeId, str]) or {})


def read_identity(directory: Path) -> NodeIdentity | None:
    """Read a directory's identity; None if it is uninitialized. Raises StorageError, CorruptDataError."""
    first, copy = (directory / name for name in IDENTITY_FILES)
    try:
        identity = _read_json(first, NodeIdentity)
    except CorruptDataError:
        if not _has_valid_checksum(copy):
            raise
        identity = None
    if identity is None and _has_valid_checksum(copy):
        identity = _read_json(copy, NodeIdentity)
    if identity is not None and identity.format > FORMAT:
        raise StorageError(
            f"the data directory {directory} was written by a newer version (format {identity.format};"
            f" this one reads up to {FORMAT})"
        )
    return identity


def _holder(lock: int) -> str:
    """Describe who holds the lock. Only a writer holds it exclusively and records its pid."""
    try:
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        holder = os.read(lock, 32).decode(errors="replace").strip() or "unknown"
        return f"in use by another process (pid {holder})"
    return "being inspected by another process; retry when it exits"


def _birth_ns(path: Path) -> int:
    """Return a file's birth time, which os.stat lacks; 0 if unsupported."""
    statx = getattr(ctypes.CDLL(None), "statx", None)
    # struct statx: stx_mask is the first 4 bytes; stx_btime is at offset 80 (8 bytes of seconds, 4 of nanoseconds).
    found = ctypes.create_string_buffer(256)
    if statx is None or statx(AT_FDCWD, os.fsencode(path), 0, STATX_BTIME, found) != 0:
        return 0
    reported, seconds, ns = struct.unpack_from("=I76xqI", found.raw)
    return seconds * 1_000_000_000 + ns if reported & STATX_BTIME else 0


def make_directory(path: Path) -> None:
    """Durably create a directory and any missing parents. Raises OSError."""
    missing = [path]
    while not missing[-1].exists():
        missing.append(missing[-1].parent)
    path.mkdir(parents=True, exist_ok=True)
    for existing in missing[1:]:
        sync_directory(existing)


def exchange(one: Path, other: Path) -> None:
    """Swap two sibling directories atomically and durably. Raises OSError."""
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


def _directory_error(path: Path, error: OSError) -> StorageError:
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
