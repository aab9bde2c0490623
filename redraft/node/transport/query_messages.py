"""The wire format of `queries`. Bodies are msgpack, and their types depend on the kind."""

from __future__ import annotations

import msgspec

ONE_WAY = 0
"""The number of a query that needs no reply."""


class Query(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A question or a one-way message."""

    kind: str
    number: int
    body: bytes


class QueryReply(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The answer to a query. The body is empty if the node does not serve that kind."""

    number: int
    body: bytes


QueryMessage = Query | QueryReply
