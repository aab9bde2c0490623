"""Shows one key, and a page of its contents."""

from __future__ import annotations

import re
from typing import Any

from starlette.requests import Request

from redraft.http.browser.edits import MAX_EDITED_BYTES
from redraft.http.browser.key_list import KeyRow, describe_keys
from redraft.http.browser.location import Location, browser_url
from redraft.http.browser.value_types import STRING, VALUE_TYPES, Paging, ValueType
from redraft.http.parameters import int_query, raw_query
from redraft.http.problems import Problem, checked
from redraft.http.replies import MAX_REPLY_CHARS, format_reply
from redraft.http.stored_text import needs_escapes, shown
from redraft.http.view import ask

ITEMS_PER_PAGE = 100
PAGE_BYTES = 1 << 20
"""A page of large items has fewer, so that it reads about this much."""
STRING_PAGE_BYTES = 32 << 10
SHOWN_ITEM_BYTES = 400
MAX_NAME_BYTES = 2000
"""An item with a longer name gets no link, since browsers and proxies limit the length of URLs."""
MAX_OFFSET = 1 << 62
MAX_CONTINUATION_BYTES = 3
_CONTINUATION_BYTES = bytes(range(0x80, 0xC0))


async def key_page(location: Location, request: Request) -> dict[str, Any]:
    """Return the variables of `key.html`. Raises Problem."""
    node, key = location.node, location.key
    type_name = await location.type_name()
    rows = await describe_keys(node, [key])
    row = rows[0] if rows else KeyRow(key, type_name, None, "", None, None)
    kind = VALUE_TYPES[type_name]
    if kind.paging is not None:
        contents = await _items(location, kind.paging, row, request)
    elif kind is STRING:
        contents = await _string(location, row, request)
    else:
        contents = await _preview(location, kind)
    write = kind.editing.write if kind.editing is not None and kind.paging is None else None
    is_small = (row.length or row.size_bytes or 0) <= MAX_EDITED_BYTES
    return {
        "database": location.database,
        "row": row,
        "list_url": browser_url("", location.database),
        "edit_url": location.url("/edit") if write and is_small and node.permits(write(key, b"", b"")) else None,
        "ttl_url": location.url("/ttl") if node.permits((b"PEXPIRE", key, b"1")) else None,
        "delete_url": location.url("/delete") if node.permits((b"DEL", key)) else None,
        "columns": None,
        "position": "",
        "links": {},
        **contents,
    }


def _offset_links(location: Location, start: int, count: int, length: int | None, *, is_full: bool) -> dict[str, str]:
    """The links to other pages of a value that is read by offset, by their titles."""
    offsets: dict[str, int] = {}
    if start:
        offsets |= {"First": 0, "Previous": max(0, start - count)}
    if is_full and (length is None or start + count < length):
        offsets["Next"] = start + count
        if length is not None:
            offsets["Last"] = (length - 1) // count * count
    return {title: location.url(start=offset or None) for title, offset in offsets.items()}


def _position(start: int, found: int, length: int | None) -> str:
    total = "" if length is None else f" of {length:,}"
    return f"{start + 1:,} to {start + found:,}{total}" if found else f"none{total}"


async def _string(location: Location, row: KeyRow, request: Request) -> dict[str, Any]:
    start = int_query(request, "start", 0, 0, MAX_OFFSET)
    ends = b"%d" % start, b"%d" % (start + STRING_PAGE_BYTES + MAX_CONTINUATION_BYTES - 1)
    read = checked(await ask(location.node, b"GETRANGE", location.key, *ends))
    part = read[:STRING_PAGE_BYTES]
    links = _offset_links(location, start, STRING_PAGE_BYTES, row.length, is_full=len(part) == STRING_PAGE_BYTES)
    # A character that a page boundary cuts is shown on the earlier page.
    first = _character_start(read, 0) if start else 0
    text = read[first : _character_start(read, len(part))]
    is_binary = needs_escapes(text)
    return {
        "text": shown(text),
        "note": "Binary: \\xNN stands for a byte." if is_binary else "",
        "position": f"Bytes {_position(start, len(part), row.length)}" if links else "",
        "links": links,
    }


async def _items(location: Location, paging: Paging, row: KeyRow, request: Request) -> dict[str, Any]:
    cursor = raw_query(request, b"start") or b"0"
    if not re.fullmatch(rb"[0-9]{1,20}(-[0-9]{1,20})?", cursor) or (paging.has_offsets and not cursor.isdigit()):
        raise Problem(400, "start is not a position in this value")
    count = ITEMS_PER_PAGE
    if row.length and row.size_bytes:
        count = max(1, min(count, PAGE_BYTES * row.length // row.size_bytes))
    reply = checked(await ask(location.node, *paging.read(location.key, cursor, count)))
    items, following = paging.parse(reply, cursor, count)
    if paging.has_offsets:
        position = _position(int(cursor), len(items), row.length)
        links = _offset_links(location, int(cursor), count, row.length, is_full=following is not None)
    else:
        position = f"{len(items):,}" + ("" if row.length is None else f" of {row.length:,}")
        links = {"First": location.url()} if cursor != b"0" else {}
        links |= {"Next": location.url(start=following)} if following is not None else {}
    return {
        "columns": paging.columns,
        "items": [
            (
                _shortened(item.name),
                _shortened(item.value),
                location.url("/edit", item=item.name) if len(item.name) <= MAX_NAME_BYTES else None,
            )
            for item in items
        ],
        "position": f"Showing {position}",
        "links": links,
    }


def _shortened(value: bytes) -> str:
    if len(value) <= SHOWN_ITEM_BYTES:
        return shown(value)
    return f"{shown(value[: _character_start(value, SHOWN_ITEM_BYTES)])}… ({len(value):,} bytes)"


def _character_start(value: bytes, offset: int) -> int:
    """The first offset from a given one at which a UTF-8 character can begin."""
    following = value[offset : offset + MAX_CONTINUATION_BYTES]
    return offset + len(following) - len(following.lstrip(_CONTINUATION_BYTES))


async def _preview(location: Location, kind: ValueType) -> dict[str, Any]:
    name, *arguments = kind.preview_command
    reply = checked(await ask(location.node, name, location.key, *arguments))
    text = reply.decode(errors="backslashreplace") if isinstance(reply, bytes) else format_reply(reply)
    note = f"The reply to {b' '.join((name, b'KEY', *arguments)).decode()}"
    if len(text) > MAX_REPLY_CHARS:
        note += f", cut off after {MAX_REPLY_CHARS:,} of {len(text):,} characters"
    return {"text": text[:MAX_REPLY_CHARS], "note": f"{note}. The console can run other commands."}
