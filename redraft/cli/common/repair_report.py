"""Describes the keys that `redraft repair` lost or could not prove current."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from itertools import islice
from pathlib import Path

from redraft.cli.common.offline import json_bytes
from redraft.common.plural import counted
from redraft.ids import GroupId
from redraft.keyspace.image_keys import key_of, slot_of
from redraft.keyspace.keyspace import KeyspaceMeta
from redraft.resp.quoting import quoted
from redraft.server.recovery.repair_image import SalvagedImage
from redraft.storage.directory import sync_directory, sync_file
from redraft.storage.sst.merged import Doubt
from redraft.storage.sst.table import Gap

KEYS_FILE = "repair-keys.jsonl"
SHOWN_KEYS = 20


def describe_keys(group: GroupId, image: SalvagedImage) -> Iterator[str]:
    """The report's lines about one shard."""
    keyspace, outdated = image.keyspace, _outdated(image)
    for gap, reason in image.gaps:
        yield f"lost: shard {group}'s keys {_range(keyspace, gap)} that only one file had (count unknown): {reason}"
    for key, reason in islice(image.lost.items(), SHOWN_KEYS):
        yield f"lost: shard {group}'s key {_name(keyspace, key)}: {reason}"
    if len(image.lost) > SHOWN_KEYS:
        yield f"lost: {counted(len(image.lost) - SHOWN_KEYS, 'more key', grouped=False)} of shard {group}"
    if outdated:
        yield (
            f"may be outdated: {counted(len(outdated), 'key', grouped=False)} of shard {group}, which a lost write "
            "may have changed or deleted (see --outdated)"
        )
        yield from (f"  {_name(keyspace, key)}" for key in sorted(outdated)[:SHOWN_KEYS])
    if len(outdated) > SHOWN_KEYS:
        yield f"  and {len(outdated) - SHOWN_KEYS} more"
    if image.unverified:
        count = counted(len(_unverified(image)), "key", grouped=False)
        yield f"unverified: {count} of shard {group} may be outdated, and others may be lost: {image.unverified}"


def write_keys(directory: Path, images: Mapping[GroupId, SalvagedImage]) -> None:
    """Durably list every affected key whose name is known in `KEYS_FILE`. Raises OSError."""
    with (directory / KEYS_FILE).open("w") as file:
        for group, image in images.items():
            databases, has_slots = image.keyspace.numbers(), image.keyspace.has_slots
            by_status = {"lost": [*image.lost], "may-be-outdated": _outdated(image), "unverified": _unverified(image)}
            for status, keys in by_status.items():
                for key in sorted(keys):
                    name = json_bytes(key_of(key, has_slots=has_slots))
                    fields = {"status": status, "shard": group, "database": databases.get(key[:4]), "key": name}
                    print(json.dumps(fields), file=file)
    sync_file(directory / KEYS_FILE)
    sync_directory(directory)


def _outdated(image: SalvagedImage) -> list[bytes]:
    return [key for key, doubt in image.doubts.items() if doubt > Doubt.UNVERIFIED]


def _unverified(image: SalvagedImage) -> list[bytes]:
    return [key for key, doubt in image.doubts.items() if doubt == Doubt.UNVERIFIED]


def _name(keyspace: KeyspaceMeta, key: bytes) -> str:
    database = keyspace.numbers().get(key[:4])
    name = quoted(key_of(key, has_slots=keyspace.has_slots))
    return f"{name} of {'no database' if database is None else f'database {database}'}"


def _range(keyspace: KeyspaceMeta, gap: Gap) -> str:
    def bound(word: str, key: bytes) -> str:
        if key[:4] not in keyspace.numbers():
            return ""
        return f"{word} {_name(keyspace, key)}" + (f", slot {slot_of(key)}," if keyspace.has_slots else "")

    low = bound("from" if gap.includes_low else "after", gap.low) or "from the start"
    high = bound("up to" if gap.includes_high else "before", gap.high) or "to the end"
    return f"{low} and {high}"
