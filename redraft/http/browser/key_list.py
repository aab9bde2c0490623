"""Searches a database, and lists the keys with their types, lengths, sizes and TTLs."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from starlette.requests import Request

from redraft.http.browser.location import ask_permitted, browser_url, database_of
from redraft.http.browser.value_types import VALUE_TYPES
from redraft.http.parameters import int_query, maybe_raw_query, raw_query
from redraft.http.problems import Problem
from redraft.http.scanning import prefix_pattern, scan_page
from redraft.http.view import Argv, NodeView, may_show
from redraft.keyspace.scan_index import POSITIONS

KEYS_PER_PAGE = 50
_WILDCARD = re.compile(rb"[*?\[]")


class KeyRow(NamedTuple):
    """A key. What the user may not read is None."""

    key: bytes
    type_name: bytes | None
    length: int | None
    unit: str
    size_bytes: int | None
    ttl_ms: int | None


async def describe_keys(node: NodeView, keys: list[bytes]) -> list[KeyRow]:
    """Describe those of some keys that still exist."""
    calls: list[Argv] = [(*words, key) for key in keys for words in ((b"TYPE",), (b"PTTL",), (b"MEMORY", b"USAGE"))]
    known = await ask_permitted(node, calls)
    type_names = {key: bytes(known[b"TYPE", key]) for key in keys if (b"TYPE", key) in known}
    types = {key: VALUE_TYPES[name] for key, name in type_names.items() if name in VALUE_TYPES}
    lengths = await ask_permitted(
        node, [(kind.length_command, key) for key, kind in types.items() if kind.length_command]
    )
    return [
        KeyRow(
            key,
            type_names.get(key),
            lengths.get((types[key].length_command, key)) if key in types else None,
            types[key].unit if key in types else "",
            known.get((b"MEMORY", b"USAGE", key)),
            known.get((b"PTTL", key)),
        )
        for key in keys
        if type_names.get(key) != b"none"
    ]


async def key_list(node: NodeView, request: Request) -> dict[str, Any]:
    """Return the variables of `key_list.html`. Raises Problem, DeniedError.

    `match` is a pattern if it has a wildcard, and otherwise a prefix. `prefix` is always a prefix.
    """
    database = database_of(node, request)
    start = int_query(request, "start", 0, 0, POSITIONS - 1)
    type_name = raw_query(request, b"type")
    if type_name and type_name not in VALUE_TYPES:
        raise Problem(400, f"type must be one of {', '.join(name.decode() for name in VALUE_TYPES)}")
    prefix = raw_query(request, b"prefix")
    search = maybe_raw_query(request, b"match")
    if search is None:
        search = prefix_pattern(prefix) if _WILDCARD.search(prefix) else prefix
    is_pattern = _WILDCARD.search(search) is not None

    selected = node.in_database(database)
    pattern = search if is_pattern else prefix_pattern(search)
    keys, cursor = await scan_page(selected, pattern, start, KEYS_PER_PAGE, type_name)
    keys.sort()
    # A search for a whole name finds that key at once, although a scan of a large database may not reach it.
    if search and not (is_pattern or type_name or start) and search not in keys and selected.permits((b"TYPE", search)):
        keys.insert(0, search)

    def page_url(position: int | None) -> str:
        return browser_url("", database, match=search or None, type=type_name or None, start=position)

    return {
        "database": database,
        "databases": node.databases,
        "key_counts": await node.key_counts() if may_show(node, (b"INFO",)) else {},
        "search": search,
        "type_name": type_name,
        "type_names": [*VALUE_TYPES],
        "rows": [(row, browser_url("", database, key=row.key)) for row in await describe_keys(selected, keys)],
        "first_url": page_url(None) if start else None,
        "next_url": page_url(cursor) if cursor else None,
        "searched_percent": 100 * cursor // POSITIONS if cursor else 100,
    }
