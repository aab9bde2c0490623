"""Converts between stored bytes and the text of a form, so that an unchanged text gives the same bytes.

Browsers change line ends, and cannot carry control characters or invalid UTF-8. A value that has any of these is
therefore edited in escaped form: `\\xNN` stands for a byte, and `\\\\` for a backslash.
"""

from __future__ import annotations

import re

_UNSAFE = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\udc80-\udcff]")
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|\\|)")


def needs_escapes(value: bytes) -> bool:
    """Whether a browser would change a value that it gets as plain text."""
    return _UNSAFE.search(value.decode(errors="surrogateescape")) is not None


def shown(value: bytes) -> str:
    r"""A value as plain text if that is exact, and otherwise in escaped form.

    >>> print(shown("café C:\\".encode()), shown(b"\xff\r C:\\"))
    café C:\ \xff\x0d C:\\
    """
    if not needs_escapes(value):
        return value.decode()
    text = value.replace(b"\\", b"\\\\").decode(errors="surrogateescape")
    return _UNSAFE.sub(_escaped, text)


def _escaped(found: re.Match[str]) -> str:
    return "".join(f"\\x{byte:02x}" for byte in found[0].encode(errors="surrogateescape"))


def parsed(text: str, *, is_escaped: bool) -> bytes:
    """The value for a submitted text. Raises ValueError."""
    value = text.replace("\r\n", "\n").encode()
    return _ESCAPE.sub(_unescaped, value) if is_escaped else value


def _unescaped(found: re.Match[bytes]) -> bytes:
    if not found[1]:
        raise ValueError("a backslash must be followed by another one, or by x and two hexadecimal digits")
    return b"\\" if found[1] == b"\\" else bytes.fromhex(found[1][1:].decode())
