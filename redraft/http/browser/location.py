"""The database and the key that a URL of the key browser names."""

from __future__ import annotations

from typing import Any, NamedTuple
from urllib.parse import urlencode

from starlette.requests import Request

from redraft.http.parameters import int_query, maybe_raw_query
from redraft.http.problems import Problem, checked
from redraft.http.view import Argv, NodeView
from redraft.resp.client import ErrorReply


def browser_url(path: str, database: int, **parameters: bytes | int | None) -> str:
    """The URL of a page of the key browser. Parameters that are None are left out.

    >>> browser_url("/edit", 2, key=b"a b", item=None)
    '/browse/edit?db=2&key=a+b'
    """
    given = {name: value for name, value in {"db": database or None, **parameters}.items() if value is not None}
    return f"/browse{path}?{urlencode(given)}".removesuffix("?")


def database_of(node: NodeView, request: Request) -> int:
    """The database that a request names. Raises Problem."""
    return int_query(request, "db", 0, 0, node.databases - 1)


class Location(NamedTuple):
    """A key, and the view whose commands run in its database."""

    node: NodeView
    database: int
    key: bytes

    @classmethod
    def of(cls, node: NodeView, request: Request) -> Location:
        """The key that a request names. Raises Problem, DeniedError."""
        database, key = database_of(node, request), maybe_raw_query(request, b"key")
        if key is None:
            raise Problem(404, "the address names no key")
        return cls(node.in_database(database), database, key)

    def url(self, path: str = "", **parameters: bytes | int | None) -> str:
        """The URL of a page about the key."""
        return browser_url(path, self.database, key=self.key, **parameters)

    async def type_name(self) -> bytes:
        """The key's type. Raises Problem if it does not exist."""
        name = bytes(checked(*await self.node.ask((b"TYPE", self.key))))
        if name == b"none":
            raise Problem(404, "this key does not exist; it may have expired or been deleted")
        return name


async def ask_permitted(node: NodeView, calls: list[Argv]) -> dict[Argv, Any]:
    """Execute those of some reads that the user may make, and return the successful ones with their replies."""
    permitted = [call for call in calls if node.permits(call)]
    replies = await node.ask(*permitted) if permitted else []
    return {call: reply for call, reply in zip(permitted, replies, strict=True) if not isinstance(reply, ErrorReply)}
