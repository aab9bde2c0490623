"""Parses console input and formats replies in the style of redis-cli."""

from __future__ import annotations

import re
import shlex
from typing import Any

from redraft.http.view import Argv
from redraft.resp.client import ErrorReply

MAX_REPLY_CHARS = 100_000
"""Longer replies are truncated for display."""
MAX_INDENT = 120
"""More deeply nested elements are omitted. A script can nest its reply beyond the recursion limit."""
_ESCAPE = re.compile(rb"\\x([0-9a-fA-F]{2})")


def parse_command(line: str) -> Argv:
    r"""Split a line into arguments, honoring quotes and hex escapes such as `\x00`. Raises ValueError.

    >>> parse_command(r"SET key 'two words' '\x00'")
    (b'SET', b'key', b'two words', b'\x00')
    """
    words = [word.encode() for word in shlex.split(line)]
    return tuple(_ESCAPE.sub(lambda found: bytes([int(found[1], 16)]), word) for word in words)


def format_reply(reply: Any, indent: str = "") -> str:
    """Format a reply for display.

    >>> print(format_reply([b"a", None, {b"b": 1}]))
    1) "a"
    2) (nil)
    3) "b" => (integer) 1
    """
    if reply is None:
        return "(nil)"
    if isinstance(reply, ErrorReply):
        return f"(error) {reply}"
    if isinstance(reply, bool):
        return f"({str(reply).lower()})"
    if isinstance(reply, int):
        return f"(integer) {reply}"
    if isinstance(reply, float):
        return f"(double) {reply!r}"
    if isinstance(reply, bytes):
        inner = reply.decode("utf-8", "backslashreplace")
        return inner if "\n" in inner else f'"{inner}"'
    if isinstance(reply, str):
        return reply
    if not reply:
        return "(empty)"
    if len(indent) > MAX_INDENT:
        return "..."
    if isinstance(reply, dict):
        lines = [f"{format_reply(key)} => {format_reply(value, indent + '   ')}" for key, value in reply.items()]
        return f"\n{indent}".join(lines)
    width = len(str(len(reply)))
    deeper = indent + " " * (width + 2)
    return f"\n{indent}".join(
        f"{number:>{width}}) {format_reply(each, deeper)}" for number, each in enumerate(reply, 1)
    )
