"""`redraft transactions`: reads and formats the reply to REDRAFT TRANSACTIONS."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from redraft.cli.common.client import CommandSender, maps, pairs
from redraft.cluster.view import name_shards
from redraft.common.plural import counted
from redraft.resp.quoting import quoted


def read_transactions(node: CommandSender, *, as_json: bool) -> dict[str, Any]:
    """The listing, with key names in their JSON form or quoted. Raises UserError."""
    from redraft.cli.common.offline import json_bytes  # it loads RocksDB, which the other cluster commands do not need

    def read_key(flat: list[Any]) -> dict[str, Any]:
        at = 2 * flat[::2].index(b"key") + 1
        return pairs([*flat[:at], (json_bytes if as_json else quoted)(flat[at]), *flat[at + 1 :]])

    listing = pairs(node("REDRAFT", "TRANSACTIONS"))
    rows = [row | {"keys": [*map(read_key, row["keys"])]} for row in maps(listing["transactions"])]
    return listing | {"transactions": rows}


def format_transactions(listing: dict[str, Any]) -> Iterator[str]:
    """The lines that describe a listing."""
    for row in listing["transactions"]:
        awaited = name_shards(row["waits-for"]) if row["waits-for"] else "its outcome"
        origin = f"transaction {row['id']} of node {row['coordinator']} on {name_shards(row['shards'])}"
        yield f"{origin}: {row['age-ms'] / 1000:.1f} s old, waits for {awaited}"
        for shard in row["whole-shards"]:
            yield f"  shard {shard}  write  all keys"
        for key in row["keys"]:
            rest = "... (truncated)" if key["truncated"] else ""
            yield f"  shard {key['shard']}  {key['mode']:5}  [{key['database']}] {key['key']}{rest}"
        if more := row["key-count"] - len(row["keys"]):
            yield f"  and {counted(more, 'more key')}"
    if more := listing["count"] - len(listing["transactions"]):
        yield f"and {counted(more, 'more transaction')}"
    if not listing["count"]:
        yield "no undecided transactions were found"
    for node in listing["silent-nodes"]:
        yield f"node {node} did not answer, so its replicas are not included"
