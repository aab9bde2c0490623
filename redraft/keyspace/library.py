"""What all shards with slots have: scripts, functions, the definitions of search indexes and the replication state.

Clients call a script by its SHA-1 once a server has seen it. Any replica may become the leader, so the sources are part
of the shard's state. Scripts are a cache: the oldest are evicted, and clients resend them after NOSCRIPT. Those from
SCRIPT LOAD are *pinned*: they have a larger cache of their own. Functions are data and are never evicted.

The eviction rule is part of the log format, since replicas of all versions must evict the same scripts.
"""

from __future__ import annotations

import hashlib
import sys
from collections import ChainMap, OrderedDict
from collections.abc import Mapping

import msgspec

from redraft.keyspace.indexes import Definition
from redraft.keyspace.replication import INITIAL, ReplicationState

MAX_SCRIPT_BYTES = 4 * 1024 * 1024
"""The limit for all sources of one cache. Each flush writes all scripts of its shard."""
MAX_PINNED_BYTES = 32 * 1024 * 1024


class ScriptCache:
    """Script sources by SHA-1, evicted in insertion order."""

    __slots__ = ("_max_bytes", "_max_count", "_size_bytes", "sources")

    def __init__(
        self, sources: Mapping[str, bytes], max_count: int = sys.maxsize, max_bytes: int | None = None
    ) -> None:
        self._max_bytes = max_bytes or MAX_SCRIPT_BYTES
        self.sources = OrderedDict(sources)  # a dict scans its deleted entries to find the first live one
        self._size_bytes = sum(map(len, sources.values()))
        self._max_count = max_count

    def add(self, sha: str, source: bytes) -> bool:
        """Make a script the newest one, in amortized O(1). Returns whether others were evicted."""
        sources = self.sources
        self._size_bytes += len(source) - len(sources.pop(sha, b""))
        sources[sha] = source
        count = len(sources)
        while (self._size_bytes > self._max_bytes and len(sources) > 1) or len(sources) > self._max_count:
            self._size_bytes -= len(sources.popitem(last=False)[1])
        return len(sources) < count


class LibrarySnapshot(msgspec.Struct, frozen=True, array_like=True):
    """A `Library` as it is stored in an image or sent to another shard."""

    scripts: dict[str, bytes] = {}
    """Oldest first."""
    flushes: int = 0
    functions: dict[str, bytes] = {}
    pinned: dict[str, bytes] = {}
    indexes: dict[bytes, Definition] = {}
    replication: ReplicationState = INITIAL


EMPTY = LibrarySnapshot()
encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(LibrarySnapshot).decode


class Library:
    """The scripts and function libraries of one shard."""

    __slots__ = (
        "_base",
        "_cache",
        "_overlay",
        "_pinned",
        "flushes",
        "functions",
        "indexes",
        "replication",
        "scripts_version",
    )

    def __init__(self, snapshot: LibrarySnapshot = EMPTY) -> None:
        self._cache = ScriptCache(snapshot.scripts)
        self._pinned = ScriptCache(snapshot.pinned, max_bytes=MAX_PINNED_BYTES)
        self._base: tuple[dict[str, bytes], ...] = ()
        """In an overlay, the scripts of the underlying library."""
        self._overlay: Library | None = None
        self.scripts_version = object()
        """A token that is replaced whenever the scripts change."""
        self.flushes = snapshot.flushes
        """The number of SCRIPT FLUSH commands so far."""
        self.functions = snapshot.functions
        """The code of each function library, by name. Every change replaces the dict."""
        self.indexes = snapshot.indexes
        """By name. Only `Keyspace.define_indexes` replaces the dict."""
        self.replication = snapshot.replication

    @property
    def scripts(self) -> Mapping[str, bytes]:
        """The sources by SHA-1."""
        if self._base or self._pinned.sources:
            return ChainMap(self._cache.sources, self._pinned.sources, *self._base)
        return self._cache.sources

    def has_script(self, sha: str) -> bool:
        """Like `sha in scripts`, but faster."""
        return sha in self._pinned.sources or sha in self._cache.sources or any(sha in each for each in self._base)

    def script_count(self) -> int:
        """The number of scripts, in O(1). A reloaded script may count twice."""
        return len(self._cache.sources) + len(self._pinned.sources) + sum(map(len, self._base))

    def overlay(self) -> Library:
        """A view for speculative execution, in O(1). Changing it neither changes this library nor evicts from it.
        The same view is returned until either of them changes."""
        overlay = self._overlay
        if overlay and overlay.scripts_version is self.scripts_version and overlay.functions is self.functions:
            overlay.indexes, overlay.replication = self.indexes, self.replication
            return overlay
        overlay = self._overlay = Library()
        overlay._base, overlay.scripts_version = (self._cache.sources, self._pinned.sources), self.scripts_version
        overlay.flushes, overlay.functions, overlay.indexes = self.flushes, self.functions, self.indexes
        overlay.replication = self.replication
        return overlay

    def snapshot(self) -> LibrarySnapshot:
        """An immutable copy of a library that is not an overlay, in O(number of scripts)."""
        scripts, pinned = dict(self._cache.sources), dict(self._pinned.sources)
        return LibrarySnapshot(scripts, self.flushes, self.functions, pinned, self.indexes, self.replication)

    def add_script(self, source: bytes) -> None:
        """Add a script, evicting the oldest ones if necessary."""
        self._cache.add(sha1(source), source)
        self.scripts_version = object()

    def pin_script(self, source: bytes) -> None:
        """Add a script that only other pinned scripts can evict."""
        self._pinned.add(sha1(source), source)
        self.scripts_version = object()

    def flush_scripts(self) -> None:
        """Remove all scripts."""
        self._replace_scripts({}, {})
        self._base = ()
        self.flushes += 1

    def add_functions(self, name: str, code: bytes) -> None:
        """Add or replace a function library."""
        self.functions = {**self.functions, name: code}

    def remove_functions(self, *names: str) -> None:
        """Remove function libraries."""
        self.functions = {name: code for name, code in self.functions.items() if name not in names}

    def clear(self) -> None:
        """Remove all scripts and functions. This does not count as a SCRIPT FLUSH."""
        self._replace_scripts({}, {})
        self.functions = {}

    def merge(self, other: LibrarySnapshot) -> None:
        """Add the scripts and functions of another shard. Existing function libraries take precedence."""
        self._replace_scripts({**other.scripts, **self._cache.sources}, {**other.pinned, **self._pinned.sources})
        self.functions = {**other.functions, **self.functions}

    def _replace_scripts(self, sources: Mapping[str, bytes], pinned: Mapping[str, bytes]) -> None:
        self._cache, self._pinned = ScriptCache(sources), ScriptCache(pinned, max_bytes=MAX_PINNED_BYTES)
        self._overlay = None
        self.scripts_version = object()


def sha1(source: bytes) -> str:
    """The name of a script."""
    return hashlib.sha1(source, usedforsecurity=False).hexdigest()
