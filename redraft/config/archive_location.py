"""The syntax of a backup location, shared by the option `archive-log` and the command line."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from redraft.config.scalar_types import OptionError, OptionType

_URL = re.compile(r"\s*([a-z][a-z0-9+.-]*):(/.*)", re.IGNORECASE | re.DOTALL)
_BUCKET = re.compile(r"//([\w.-]+)(/.*)?", re.ASCII)


class BucketUrl(NamedTuple):
    """An S3 bucket and a key prefix without leading or trailing slashes."""

    bucket: str
    prefix: str


def parse_location(text: str) -> Path | BucketUrl:
    """Parse a directory, `file:///PATH` or `s3://BUCKET[/PREFIX]`. Raises OptionError, whose message never repeats the
    URL because it may contain credentials."""
    if not text.strip():
        raise OptionError("the backup location is empty")
    url = _URL.fullmatch(text)
    if url is None:
        return Path(text)
    scheme, rest = url[1].lower(), url[2].rstrip()
    if scheme == "file" and rest.startswith("///"):
        return Path(unquote(rest[2:]))
    if scheme != "s3":
        raise OptionError(
            f"this {scheme}:// URL is not supported: use a directory or s3://BUCKET/PREFIX (set AWS_ENDPOINT_URL for"
            " other S3-compatible services)"
        )
    bucket = _BUCKET.fullmatch(rest)
    if bucket is None or "?" in rest or "#" in rest:
        raise OptionError(
            "expected s3://BUCKET/PREFIX; credentials and the endpoint belong in AWS_ACCESS_KEY_ID,"
            " AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL"
        )
    return BucketUrl(bucket[1], (bucket[2] or "").strip("/"))


class ArchiveLocation(OptionType):
    """A backup location, or the empty string for none."""

    def parse_word(self, word: str) -> str:
        if word.encode(errors="replace").decode() != word:
            raise OptionError("the backup location is not valid UTF-8")
        if word:
            parse_location(word)
        return word
