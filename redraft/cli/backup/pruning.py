"""Removing old backups, and the files and log segments that only they need.

An object is deleted only with proof that redraft wrote it: a manifest names it, its name contains the random id of one
of this cluster's chains or redraft's suffix for unfinished files, or its name and its checksummed contents agree.
Manifests go first and heads last, so an interrupted run leaves no broken backup and the next run can finish the job.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import msgspec

from redraft.cli.backup import legacy
from redraft.cli.backup.objects import UNFINISHED, MissingError
from redraft.cli.backup.records import Backup, MetadataLog
from redraft.cli.backup.segments import batches, segments_in
from redraft.cli.backup.store import CHAINS, FILES, LOG, Store, file_key
from redraft.errors import CorruptDataError

_IMAGE_FILE = re.compile(
    r"files/\d+/(?:config|CURRENT|IDENTITY|LOCK|LOG(?:\.old\.\d+)?|(?:MANIFEST|OPTIONS)-\d+|\d+\.(?:sst|log|blob)"
    r"|rocksdict-config\.json)-([0-9a-f]{8})"
)
_CHAIN_FILE = re.compile(r"chains/([0-9a-f]{16})\.(?:head|config-[0-9a-f]{8})")


def prune(store: Store, keep: int) -> None:
    """Keep only the last `keep` backups. The caller holds the lock "take". Raises StoreError, and CorruptDataError if a
    corrupt manifest leaves it unknown which files are needed."""
    backups, corrupt = store.catalog()
    if corrupt:
        raise CorruptDataError(f"old backups are not removed while {corrupt[0]} is corrupt: repair or delete it")
    if not backups:
        return
    cluster = backups[-1].cluster
    history = _metadata_history(store, backups[-1])
    # A cluster that is created again at the same addresses has the same id, but its nodes have new incarnations.
    own = [each for each in backups if each.cluster == cluster and _is_prefix(_metadata_history(store, each), history)]
    newest = list(dict.fromkeys(map(_identity, own)))[-keep:]
    removed = [each for each in own if _identity(each) not in newest]
    for backup in removed:
        store.delete(f"{backup.name}.json")
    kept = store.catalog().backups if removed else backups  # includes renamed manifests
    if backups[-1] not in kept:
        raise CorruptDataError(f"backup {backups[-1].name} has disappeared from {store.name}")
    chain_files = {key: name[1] for key in store.objects.sizes(CHAINS) if (name := _CHAIN_FILE.fullmatch(key))}
    in_use = {each.chain for each in kept}
    heads = filter(None, map(store.head, set(chain_files.values()) - in_use))
    # A chain that is more recent than the newest backup is still waiting for its first one.
    unused = [head for head in heads if head.cluster == cluster and head.checkpoint.time_ms < backups[-1].complete_ms]
    ended = ({each.chain for each in removed} | {head.chain for head in unused}) - in_use
    logs = list(store.objects.sizes(LOG))
    for key in (
        *_unused_files(store, kept, removed),
        *_superseded_metadata(store, in_use),
        *_unused_segments(store, logs, kept, ended),
        *_unused_legacy_segments(store, logs, kept),
        *sorted(key for key, chain in chain_files.items() if chain in ended),
    ):
        store.delete(key)


def _metadata_history(store: Store, backup: Backup) -> list[bytes]:
    """The entries of a backup's metadata log; none if it is unreadable."""
    try:
        log = msgspec.msgpack.decode(store.read(file_key(0, backup.config)), type=MetadataLog)
    except MissingError, msgspec.MsgspecError:
        return []
    return [entry.data for entry in log.entries]


def _is_prefix(older: list[bytes], newer: list[bytes]) -> bool:
    return newer[: len(older)] == older


def _superseded_metadata(store: Store, chains: set[str]) -> Iterator[str]:
    """The metadata logs that are shorter than the one that their chain's head names."""
    sizes = store.objects.sizes(CHAINS)
    for head in filter(None, map(store.head, sorted(chains))):
        for key, size in sizes.items():
            is_log = key.startswith(f"{CHAINS}{head.chain}.config-") and _CHAIN_FILE.fullmatch(key)
            if is_log and head.config and size < head.config.size:
                yield key


def _identity(backup: Backup) -> object:
    """Formats 1 and 2 repeat a backup's manifest after each split; the repetitions count as one."""
    return backup.name if backup.chain else backup.taken_ms


def _file_keys(backups: list[Backup]) -> set[str]:
    return {file_key(shard, file) for backup in backups for shard, file in backup.all_files()}


def _unused_files(store: Store, kept: list[Backup], removed: list[Backup]) -> Iterator[str]:
    named = _file_keys(removed)
    for key in sorted(store.objects.sizes(FILES).keys() - _file_keys(kept)):
        name = _IMAGE_FILE.fullmatch(key)
        if key in named or key.endswith(UNFINISHED) or (name and store.checksum(key) == int(name[1], 16)):
            yield key


def _unused_segments(store: Store, keys: list[str], kept: list[Backup], ended: set[str]) -> Iterator[str]:
    found = segments_in(keys)
    images = [(each.chain, {copy.shard: copy.index for copy in each.shards}) for each in kept]
    last_firsts = {(each.chain, each.shard): each.first for each in found}
    for key, chain, shard, first, last in found:
        floor = min((indexes.get(shard, 0) for each, indexes in images if each == chain), default=0)
        if last is None and first <= floor and first < last_firsts[chain, shard]:  # no longer appended to
            last = max((batch.entries[-1].index for batch in batches(store, key)), default=first)
        if chain in ended or (last is not None and last <= floor):
            yield key


def _unused_legacy_segments(store: Store, keys: list[str], kept: list[Backup]) -> Iterator[str]:
    found = set(filter(legacy.SEGMENT.fullmatch, keys))
    copies = [copy for each in kept if not each.chain for copy in each.shards]
    unused = found.difference(*(legacy.segments_after(copy, found) for copy in copies))
    return (key for key in sorted(unused) if legacy.is_segment(key, store.read(key)))
