"""Test data for releases with JSON and search: documents, hashes, and an index on each kind."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from redraft.cli.common.client import NodeClient
from redraft.features.search.engine.index.encoding import decode
from upgrade.releases import Node, wait_for

COUNT = 8
FIRST = ":document:0"
"""The end of a key that shows that `populate` has run for a name."""
SCHEMAS = {
    "document": "JSON PREFIX 1 {prefix} SCHEMA $.title AS title TEXT $.price AS price NUMERIC SORTABLE"
    " $.tags[*] AS tags TAG $.place AS place GEO $.look AS look VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
    "article": "HASH PREFIX 1 {prefix} SCHEMA title TEXT price NUMERIC SORTABLE tags TAG place GEO"
    " look VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2",
}
QUERIES = {
    "*": range(COUNT),
    "@tags:{odd}": range(1, COUNT, 2),
    "tour": range(0, COUNT, 3),
    "@place:[2 50 100 km]": range(1, 4),
    "*=>[KNN 3 @look $near]": range(4, 7),
}
"""The numbers of the documents that each query finds."""


def populate(node: Node, name: str) -> None:
    """Write documents in all shards, half of them before their index exists."""
    with NodeClient(node.address) as client:
        for number in range(COUNT):
            if number == COUNT // 2:
                for kind, schema in SCHEMAS.items():
                    client("FT.CREATE", f"{name}:{kind}", "ON", *schema.format(prefix=f"data:{name}:{kind}:").split())
            title, tag = "racing bike" if number % 3 else "touring bike", "odd" if number % 2 else "even"
            common = {"title": title, "price": str(number * 100), "place": f"{number},50"}
            # The first is large enough to be kept as a tree.
            notes = [{"é": None, "share": each / 7, "done": True} for each in range(1 if number else 300)]
            document = common | {"price": number * 100, "tags": [tag], "look": [number, 0], "notes": notes}
            client("JSON.SET", f"data:{name}:document:{number}", "$", json.dumps(document))
            fields = [word for each in common.items() for word in each]
            client("HSET", f"data:{name}:article:{number}", *fields, "tags", tag, "look", bytes([number, 0]))


def change(node: Node, name: str) -> None:
    """Change documents in place, and indexed fields with them."""
    node("JSON.NUMINCRBY", f"data:{name}:document:0", "$..share", 0.1)
    node("JSON.ARRAPPEND", f"data:{name}:document:1", "$.tags", '"sale"')
    node("JSON.NUMINCRBY", f"data:{name}:document:2", "$.price", 333)
    node("HINCRBY", f"data:{name}:article:2", "price", 333)


def wait_for_saved_indexes(node: Node) -> None:
    """Wait for the files of the last flush's indexes. They are written in the background, after SAVE has replied."""
    for shard in node.directory.glob("shard-*"):
        wait_for(f"the saved indexes of {shard}", lambda shard=shard: _are_saved(shard / "indexes"))


def _are_saved(directory: Path) -> bool:
    """Whether a directory has exactly one state, and every table that this state names."""
    try:
        (state,) = directory.glob("*.state")
        indexes, embedded = decode(state.read_bytes())
    except ValueError, FileNotFoundError:
        return False
    tables = [name for _, versions in indexes.values() for name in versions]
    return all(name in embedded or (directory / name).exists() for name in tables)


def assert_indexes_were_loaded(node: Node) -> None:
    """Fail unless a node's last start has loaded saved indexes, and none of its starts has rejected a file."""
    log = node.log.read_text()
    assert "cannot be loaded" not in log, log
    last_start = log.split("Ready to accept connections")[-2]
    assert re.search(r"loaded [1-9]\d* indexed documents", last_start), log


def search(client: NodeClient, name: str) -> list[Any]:
    """Check what both indexes find, and return the replies that `change` affects."""
    replies = []
    for kind in SCHEMAS:
        index = f"{name}:{kind}"
        for query, numbers in QUERIES.items():
            options = "NOCONTENT", "LIMIT", "0", str(COUNT), "PARAMS", "2", "near", bytes([5, 0]), "DIALECT", "2"
            _, *keys = client("FT.SEARCH", index, query, *options)
            assert {*keys} == {f"data:{index}:{number}".encode() for number in numbers}, (index, query, keys)
        replies.append(client("FT.SEARCH", index, "*", "SORTBY", "price", "RETURN", "1", "price"))
        replies.append(client("FT.AGGREGATE", index, "*", "GROUPBY", "0", "REDUCE", "SUM", "1", "@price"))
    return replies
