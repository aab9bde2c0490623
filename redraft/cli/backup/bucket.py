"""Backups in a bucket of S3, or of another service with its protocol.

While a command runs, a local directory mirrors the bucket. Each object is a sparse file of the same name and size
there, and is downloaded when it is first read. Each file that is written is uploaded at once.

Credentials, the region and other servers (`AWS_ENDPOINT_URL`) are named as for Amazon's own tools. Nothing in a bucket
can be locked: the operator must see to it that only one process at a time takes backups there. Should two processes
follow the log for a moment, nothing is lost: each writes segments of its own, and entries that are there twice are read
once.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from redraft.cli.backup.store import FILES, LOG, Mirror, Store
from redraft.cli.scratch import scratch
from redraft.errors import UserError

SCHEME = "s3://"
SEGMENT_BYTES = 4 << 20
"""A segment of the log is sent whole each time that it has grown."""


@contextmanager
def opened(place: str, *, makes: bool = False) -> Iterator[Store]:
    """The backups in a directory, or at `s3://BUCKET/PREFIX`. Raises UserError."""
    if not place.startswith(SCHEME):
        yield Store(Path(place), makes=makes)
        return
    with scratch("s3") as directory:
        bucket = Bucket(place, directory)
        bucket.look()
        yield Store(directory, mirror=bucket, segment_bytes=SEGMENT_BYTES)


class Bucket(Mirror):
    """The objects below one prefix, and the directory that stands for them."""

    can_lock = False

    def __init__(self, place: str, directory: Path) -> None:
        """Raises UserError."""
        try:
            import boto3
            from boto3.exceptions import Boto3Error
            from botocore.exceptions import BotoCoreError, ClientError
        except ImportError as error:
            raise UserError("redraft: for s3:// install boto3 too: pip install 'redraft[s3]'") from error
        url = urlsplit(place)
        self.name = place
        self._bucket, self._prefix = url.netloc, url.path.strip("/")
        self._directory = directory
        self._errors = (Boto3Error, BotoCoreError, ClientError)
        self._here: set[Path] = set()
        """The files whose contents are on the local disk."""
        with self._explained():
            self._client: Any = boto3.client("s3")

    def look(self) -> None:
        """List the bucket, and make a sparse file for each object. Raises UserError."""
        prefix = self._prefix + "/" if self._prefix else ""
        with self._explained():
            for page in self._client.get_paginator("list_objects_v2").paginate(Bucket=self._bucket, Prefix=prefix):
                for each in page.get("Contents", ()):
                    parts = each["Key"][len(prefix) :].split("/")
                    if not {"", ".", ".."}.isdisjoint(parts):
                        continue  # a folder that a console has made, or a name that may lead out of the directory
                    path = self._directory.joinpath(*parts)
                    path.parent.mkdir(parents=True, exist_ok=True)
                    path.touch()
                    os.truncate(path, each["Size"])

    def bring(self, path: Path) -> None:
        """Raises UserError."""
        if path not in self._here and path.exists():
            with self._explained():
                self._client.download_file(self._bucket, self._key(path), str(path))
            self._here.add(path)

    def keep(self, path: Path) -> None:
        """Raises UserError."""
        with self._explained():
            self._client.upload_file(str(path), self._bucket, self._key(path))
        self._here.add(path)
        if path.is_relative_to(self._directory / FILES):  # these are large, and nobody reads them soon
            self._let_go(path)
        elif path.is_relative_to(self._directory / LOG) and path.name.isdecimal():
            # Nothing is added to the segments before this one.
            for each in [each for each in self._here if each.parent == path.parent and each.name < path.name]:
                self._let_go(each)

    def _let_go(self, path: Path) -> None:
        """Free the local contents of a file; it keeps its size."""
        size = path.stat().st_size
        os.truncate(path, 0)
        os.truncate(path, size)
        self._here.discard(path)

    def drop(self, path: Path) -> None:
        """Raises UserError."""
        with self._explained():
            self._client.delete_object(Bucket=self._bucket, Key=self._key(path))
        self._here.discard(path)

    def _key(self, path: Path) -> str:
        return "/".join(filter(None, (self._prefix, *path.relative_to(self._directory).parts)))

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except self._errors as error:
            raise UserError(f"redraft: {self.name}: {error}") from error
