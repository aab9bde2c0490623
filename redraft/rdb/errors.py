"""Errors for malformed or corrupt RDB data."""

from __future__ import annotations

from redraft.errors import RedraftError


class PayloadError(RedraftError):
    """The payload does not contain a valid value."""


class UnsupportedTypeError(PayloadError):
    """The payload holds a type that redraft lacks. The message is the type's name."""


class FooterError(PayloadError):
    """The payload's footer has an unsupported version or a wrong checksum."""
