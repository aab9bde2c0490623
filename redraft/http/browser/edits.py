"""Changes and deletes values, items and TTLs.

A form carries a digest of the value that it shows. The change is made only if the value is still the same, so it cannot
overwrite an application's write, or hit another element of a queue that has moved on.
"""

from __future__ import annotations

import hashlib
from typing import Any

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from redraft.http.browser.location import Location, ask_permitted, browser_url
from redraft.http.browser.value_types import STRING, VALUE_TYPES, Editing
from redraft.http.parameters import maybe_raw_query, parse_ttl_ms, read_form
from redraft.http.problems import Problem, checked
from redraft.http.rendering import render_page
from redraft.http.stored_text import needs_escapes, parsed, shown
from redraft.http.view import Argv, NodeView, ask, may_show

MAX_EDITED_BYTES = 256 << 10
MAX_FORM_BYTES = 8 * MAX_EDITED_BYTES
"""A byte can take six in a submitted form."""
MIN_TTL_SECONDS = 1
"""A shorter TTL would delete the key almost at once, without a confirmation."""
ATTEMPTS = 5
"""How often a change is tried while other items of its key change."""
_CHANGED = "the value has changed since this form was loaded, so nothing was written; reload it to see the new value"
_TOO_LARGE = f"a value of more than {MAX_EDITED_BYTES:,} bytes cannot be edited here"


class Edits:
    """Request handlers that change a key."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def edit(self, request: Request) -> Response:
        """Show a value or an item on GET, and save or delete it on POST."""
        location = Location.of(self._node, request)
        kind = VALUE_TYPES[await location.type_name()]
        item = maybe_raw_query(request, b"item")
        if kind.editing is None or (item is None) != (kind.paging is None):
            raise Problem(404, "this cannot be edited here; use the console")
        if request.method == "POST":
            return await _submit(location, kind.editing, item or b"", await read_form(request, MAX_FORM_BYTES))
        lengths = await ask_permitted(location.node, [(b"STRLEN", location.key)] if kind is STRING else [])
        if max(lengths.values(), default=0) > MAX_EDITED_BYTES:  # do not copy a large value
            raise Problem(422, _TOO_LARGE)
        context = await _form(location, kind.editing, item or b"")
        columns = None if kind.paging is None else kind.paging.columns
        return self._render("key_edit.html", location, {"item": item, "columns": columns, **context})

    async def set_ttl(self, request: Request) -> Response:
        """Give a key the submitted TTL in seconds, or remove its TTL if that is empty."""
        location = Location.of(self._node, request)
        text = (await read_form(request, MAX_FORM_BYTES)).get("seconds")
        if text is not None and not text.strip():
            checked(await ask(location.node, b"PERSIST", location.key))
        else:
            ttl_ms = parse_ttl_ms(text or "", MIN_TTL_SECONDS)
            checked(await ask(location.node, b"PEXPIRE", location.key, b"%d" % ttl_ms))
        return RedirectResponse(location.url(), 303)

    async def delete(self, request: Request) -> Response:
        """Ask for confirmation on GET, and delete the key on POST."""
        location = Location.of(self._node, request)
        location.node.require((b"DEL", location.key))
        if request.method != "POST":
            return self._render("key_delete.html", location, {})
        checked(await ask(location.node, b"DEL", location.key))
        return RedirectResponse(browser_url("", location.database), 303)

    def _render(self, name: str, location: Location, context: dict[str, Any]) -> Response:
        about_key = {"key": location.key, "database": location.database, "key_url": location.url()}
        return render_page(name, {"user": self._node.user_name, **about_key, **context})


def _digest(value: bytes) -> str:
    return hashlib.sha256(value).hexdigest()


async def _form(location: Location, editing: Editing, item: bytes) -> dict[str, Any]:
    node, key = location.node, location.key
    value = editing.parse(checked(await ask(node, *editing.read(key, item))))
    if value is None:
        raise Problem(404, "this item no longer exists")
    is_cut = len(value) > MAX_EDITED_BYTES
    return {
        "text": shown(value[:MAX_EDITED_BYTES]),
        "is_escaped": needs_escapes(value[:MAX_EDITED_BYTES]),
        "cut_note": f"This is the start of {len(value):,} bytes; {_TOO_LARGE}." if is_cut else "",
        "digest": _digest(value),
        "may_save": editing.write is not None and not is_cut and _is_possible(node, [editing.write(key, item, b"")]),
        "may_delete": editing.delete is not None and _is_possible(node, _needed(key, editing.delete(key, item))),
    }


async def _submit(location: Location, editing: Editing, item: bytes, form: dict[str, str]) -> Response:
    key = location.key
    write = editing.write
    delete = editing.delete
    digest = form.get("digest", "")
    if form.get("action") == "delete" and delete is not None:
        await _change(location, editing, item, digest, delete(key, item))
        was_last = checked(await ask(location.node, b"TYPE", key)) == b"none"
        return RedirectResponse(browser_url("", location.database) if was_last else location.url(), 303)
    if form.get("action") != "save" or write is None or "value" not in form:
        raise Problem(400, "the form has no action that applies to this value")
    try:
        value = parsed(form["value"], is_escaped=form.get("format") == "escaped")
    except ValueError as error:
        raise Problem(400, f"nothing was written: {error}") from None
    await _change(location, editing, item, digest, [write(key, item, value)])
    return RedirectResponse(location.url(), 303)


def _is_possible(node: NodeView, calls: list[Argv]) -> bool:
    return all(may_show(node, call) for call in calls)


def _transaction_commands(key: bytes) -> list[Argv]:
    return [(b"WATCH", key), (b"MULTI",), (b"EXEC",)]


def _needed(key: bytes, change: list[Argv]) -> list[Argv]:
    """The calls that a user must be allowed in order to make a change."""
    return change if len(change) == 1 else [*change, *_transaction_commands(key)]


async def _change(location: Location, editing: Editing, item: bytes, digest: str, change: list[Argv]) -> None:
    """Execute `change` if the value still has its digest. The comparison and the change are atomic, unless the user
    may not use transactions. Raises Problem, DeniedError."""
    node, key = location.node, location.key
    read = editing.read(key, item)
    node.require(read, *_needed(key, change))
    if not all(map(node.is_enabled, _needed(key, change))):
        raise Problem(404, "this change needs a command that is renamed or disabled")
    is_atomic = _is_possible(node, _transaction_commands(key))
    async with node.connection() as ask_all:
        for _ in range(ATTEMPTS):
            replies = await ask_all([(b"WATCH", key), read] if is_atomic else [read])
            old = editing.parse([*map(checked, replies)][-1])
            if old is None or _digest(old) != digest:
                raise Problem(409, _CHANGED)
            if not is_atomic:
                checked(*await ask_all(change))
                return
            checked(*await ask_all([(b"MULTI",)]))  # without it, the change must not be sent
            *_, results = map(checked, await ask_all([*change, (b"EXEC",)]))
            if results is not None:
                for result in results:
                    checked(result)
                return
    raise Problem(409, "the key changes too often to be edited here, so nothing was written")
