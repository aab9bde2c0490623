"""Client-side RESP reply parsing, used by nodes and the CLI."""

from __future__ import annotations

from typing import Any

import hiredis

NOTHING: Any = object()
"""Sentinel: no complete reply is available yet."""


class ErrorReply(Exception):
    """An error reply from the server."""


class BadReplyError(Exception):
    """The received data is not valid RESP."""


class ReplyReader:
    """Incremental reply parser. Error replies are returned as `ErrorReply` values."""

    def __init__(self) -> None:
        self._reader = hiredis.Reader(replyError=ErrorReply, protocolError=BadReplyError, notEnoughData=NOTHING)

    def feed(self, data: bytes) -> None:
        """Buffer received bytes."""
        self._reader.feed(data)

    def next(self) -> Any:
        """The next reply, or NOTHING. Raises BadReplyError."""
        try:
            return self._reader.gets()
        except TypeError as error:  # hiredis stores a map as a dict, whose keys cannot be aggregates
            raise BadReplyError(str(error)) from error
