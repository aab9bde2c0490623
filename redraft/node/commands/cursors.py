"""FT.CURSOR. A client's pooled connections may reach several nodes, so any member serves the cursors of all."""

from __future__ import annotations

from functools import partial
from typing import Any

import msgspec

from redraft.commands import errors, parse
from redraft.commands.command import Reply
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.levels import JSON_AND_SEARCH
from redraft.node.node import Node, SessionContext
from redraft.node.routing.search.aggregate import cursor_count, result_of
from redraft.node.sessions.cursors import is_owner
from redraft.node.sessions.gather import CHANGE, node_operation
from redraft.resp.reply import OK

_cursor = partial(command, group="search", since="8.0.0", acl="search read", level=JSON_AND_SEARCH, traits="in_place")


class _Request(msgspec.Struct, frozen=True, array_like=True):
    number: int
    index: bytes
    user: bytes
    count: int | None
    """0 for the cursor's own; None to delete it."""


class _Page(msgspec.Struct, frozen=True, array_like=True):
    is_found: bool = False
    total: int = 0
    rows: list[list[tuple[bytes, Any]]] = []
    has_more: bool = False


@node_operation("cursor", _Request, _Page, CHANGE)
def _take_page(node: Node, request: _Request) -> _Page:
    if (cursor := node.cursors.maybe_get(request.number, request.index, request.user)) is None:
        return _Page()
    count = 0 if request.count is None else min(len(cursor.rows), request.count or cursor.count)
    rows = [cursor.rows.pop() for _ in range(count)]
    if not (rows and cursor.rows):
        del node.cursors.open[request.number]
    return _Page(True, cursor.total, rows, bool(cursor.rows))


def _ask_owner(context: SessionContext, argv: list[bytes], count: int | None) -> Reply:
    number = parse.integer(argv[3], "Bad cursor ID")

    def reply(pages: list[_Page]) -> Reply:
        if (page := next((each for each in pages if each.is_found), None)) is None:
            raise CommandError("Cursor does not exist" if count is None else f"Cursor not found, id: {number}")
        return OK if count is None else [result_of(page.total, page.rows), number if page.has_more else 0]

    owners = [each for each in context.node.config.metadata.nodes if is_owner(each, number)]
    return context.gather(_take_page, _Request(number, argv[2], context.session.user, count), reply, owners)


container(
    "FT.CURSOR",
    -2,
    group="search",
    since="8.0.0",
    summary="Read the rest of an aggregation",
    help_since="8.0.0",
    help_acl="search",
)


@_cursor("FT.CURSOR READ", -4, "noscript", summary="Read the next rows", syntax="index:string cursor [COUNT count]")
def read(context: SessionContext, argv: list[bytes]) -> Reply:
    if len(argv) > 4 and (len(argv) != 6 or argv[4].lower() != b"count"):
        raise CommandError(errors.SYNTAX)
    return _ask_owner(context, argv, cursor_count(argv[5]) if len(argv) > 4 else 0)


@_cursor("FT.CURSOR DEL", 4, "noscript", summary="Discard the unread rows", syntax="index:string cursor")
def delete(context: SessionContext, argv: list[bytes]) -> Reply:
    return _ask_owner(context, argv, None)
