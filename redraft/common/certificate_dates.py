"""The validity periods of X.509 certificates, which `ssl` reveals only for CAs and for a connection's peer."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

MAX_NOTICE_SECONDS = 30 * 86_400
NOTICE_FRACTION = 0.2
"""A short-lived certificate is reported only in this last part of its life, when its renewal is overdue."""

_PEM = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]+)-----END")
_VERSION_TAG, _UTC_TIME_TAG = 0xA0, 0x17


class Validity(NamedTuple):
    """When a certificate is valid, in Unix seconds."""

    not_before: int
    not_after: int

    def is_expiring(self, now: float) -> bool:
        """Whether the certificate has expired, or should have been renewed by now."""
        return self.not_after - now <= min(MAX_NOTICE_SECONDS, NOTICE_FRACTION * (self.not_after - self.not_before))


def expiry_warnings(certificates: dict[str, list[Validity]], now: float) -> Iterator[str]:
    """Describe the first certificate to expire under each option, if it needs renewal."""
    for option, periods in certificates.items():
        if ends := [each.not_after for each in periods if each.is_expiring(now)]:
            verb, date = "expired" if min(ends) < now else "expires", datetime.fromtimestamp(min(ends), UTC)
            yield f"a certificate in {option} {verb} at {date:%Y-%m-%d %H:%M} UTC: replace it, and set the option again"


def read_validities(pem: bytes) -> list[tuple[bytes, Validity]]:
    """Return the encoded subject and the validity of each well-formed certificate. Nothing is verified."""
    found = []
    for text in _PEM.findall(pem):
        with suppress(ValueError, IndexError):
            signed = _elements(_elements(base64.b64decode(text))[0][1])[0][1]
            _serial, _algorithm, _issuer, dates, subject, *_ = (
                content for tag, content in _elements(signed) if tag != _VERSION_TAG
            )
            start, end = _elements(dates)
            found.append((subject, Validity(_seconds(*start), _seconds(*end))))
    return found


def _elements(der: bytes) -> list[tuple[int, bytes]]:
    """Split consecutive DER elements into their tags and contents."""
    found = []
    while der:
        length, start = der[1], 2
        if length & 0x80:
            start += length & 0x7F
            length = int.from_bytes(der[2:start])
        found.append((der[0], der[start : start + length]))
        der = der[start + length :]
    return found


def _seconds(tag: int, text: bytes) -> int:
    if tag == _UTC_TIME_TAG:
        text = (b"20" if text < b"50" else b"19") + text
    return int(datetime.strptime(text.decode(), "%Y%m%d%H%M%S%z").timestamp())
