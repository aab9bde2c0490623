"""Lists keys in pages of a fixed size, for `/kv` and the key browser.

The cursor is stateless, like SCAN's (`keyspace.scan_index`): a key that exists throughout the listing is returned
regardless of concurrent changes.
"""

from __future__ import annotations

import re

from redraft.http.problems import checked
from redraft.http.view import NodeView, ask
from redraft.keyspace.scan_index import FIRST_POSITION, POSITIONS, scan_position

MAX_SCANS = 200
"""A page ends after this many calls of SCAN, even if it is not full."""
MAX_COUNT = 1000
"""The COUNT of SCAN doubles up to this, since few keys may match."""


def prefix_pattern(prefix: bytes) -> bytes:
    """The pattern of the keys that start with some bytes."""
    return re.sub(rb"([\\*?\[\]])", rb"\\\1", prefix) + b"*"


async def scan_page(
    node: NodeView, pattern: bytes, position: int, limit: int, type_name: bytes = b""
) -> tuple[list[bytes], int | None]:
    """Return up to about `limit` keys from a scan position on, and the next position or None at the end. Raises
    Problem."""
    filters = (b"MATCH", pattern, *((b"TYPE", type_name) if type_name else ()))
    found: list[bytes] = []
    count = limit
    for _ in range(MAX_SCANS):
        words = (b"SCAN", b"%d" % max(position, FIRST_POSITION), *filters, b"COUNT", b"%d" % count)
        cursor, keys = checked(await ask(node, *words))
        found += keys
        position = int(cursor)
        if not position or len(found) >= limit:
            break
        count = max(limit, min(2 * count, MAX_COUNT))
    found = sorted({*found}, key=scan_position)
    if len(found) > limit:
        # Keys with the same scan position must be on the same page.
        position = scan_position(found[limit - 1]) + 1
        found = [key for key in found if scan_position(key) < position]
    return found, position % POSITIONS or None
