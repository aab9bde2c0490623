"""Objects in an S3 bucket. boto3 finds the credentials and the endpoint, and retries throttling and transient errors
with exponential backoff."""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any

from redraft.cli.backup.objects import MissingError, Objects, StoreError, explained
from redraft.config.archive_location import BucketUrl
from redraft.errors import UserError

MAX_ATTEMPTS = 6
"""Attempts per request, unless AWS_MAX_ATTEMPTS is set."""
MAX_CONNECTIONS = 40
MAX_DOWNLOADS = 32
"""Objects that all readers together download at a time."""
TIMEOUT_SECONDS = 20


class Bucket(Objects):
    """The objects below one prefix."""

    is_local = False
    parallel_reads = 16

    def __init__(self, url: BucketUrl, scratch: Path, *, keep_downloads: bool = False) -> None:
        """Transfers pass through files in `scratch`. With `keep_downloads`, fetched files stay there and are reused.
        Raises UserError."""
        try:
            import boto3
            from boto3.exceptions import Boto3Error
            from botocore.config import Config
            from botocore.exceptions import BotoCoreError, ClientError
        except ImportError as error:
            raise UserError("for s3:// install boto3 too: pip install boto3") from error
        self.name = f"s3://{url.bucket}/{url.prefix}".rstrip("/")
        self._bucket, self._prefix = url.bucket, f"{url.prefix}/" if url.prefix else ""
        self._scratch, self._keep_downloads = scratch, keep_downloads
        self._downloads: dict[str, Path] = {}
        self._download_slots = threading.Semaphore(MAX_DOWNLOADS)
        self._errors = (Boto3Error, BotoCoreError, ClientError, ValueError)  # the last: a malformed AWS_ setting
        attempts = {} if "AWS_MAX_ATTEMPTS" in os.environ else {"total_max_attempts": MAX_ATTEMPTS}
        config = Config(
            retries={"mode": "standard", **attempts},
            max_pool_connections=MAX_CONNECTIONS,
            connect_timeout=TIMEOUT_SECONDS,
            read_timeout=TIMEOUT_SECONDS,
        )
        with self._explained():
            self._client: Any = boto3.client("s3", config=config)

    def sizes(self, prefix: str = "") -> dict[str, int]:
        with self._explained():
            pages = self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._bucket, Prefix=self._prefix + prefix, **({} if prefix else {"Delimiter": "/"})
            )
            listed = (each for page in pages for each in page.get("Contents", ()))
            return {each["Key"].removeprefix(self._prefix): each["Size"] for each in listed}

    @contextmanager
    def fetch(self, key: str) -> Iterator[Path]:
        path = self._downloads.get(key) or self._download(key)
        try:
            with explained(path, missing=StoreError):
                yield path
        finally:
            if self._keep_downloads:
                self._downloads[key] = path
            else:
                path.unlink(missing_ok=True)

    def _download(self, key: str) -> Path:
        path = self._scratch / secrets.token_hex()
        try:
            with self._download_slots, self._explained():
                self._client.download_file(self._bucket, self._prefix + key, str(path))
        except StoreError as error:
            if key not in self.sizes(key):
                raise MissingError(f"{self.name}/{key} does not exist") from error
            raise
        return path

    def put(self, key: str, pieces: Iterable[bytes]) -> None:
        path = self._scratch / secrets.token_hex()
        try:
            with self._explained():
                with path.open("wb") as file:
                    file.writelines(pieces)
                self._client.upload_file(str(path), self._bucket, self._prefix + key)
        finally:
            path.unlink(missing_ok=True)

    def append(self, key: str, offset: int, data: bytes) -> None:
        raise StoreError(f"{self.name}: S3 objects cannot be appended to")

    def delete(self, key: str) -> None:
        with self._explained():
            self._client.delete_object(Bucket=self._bucket, Key=self._prefix + key)

    def lock(self, purpose: str, *, waits: bool) -> AbstractContextManager[None]:
        """S3 has no locks. Two archivers may overlap during a failover; their segments have distinct names."""
        return nullcontext()

    def reattach(self) -> None:
        """A bucket is not mounted, so there is nothing to do."""

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            with explained(self._scratch, missing=StoreError):
                yield
        except self._errors as error:
            raise StoreError(f"{self.name}: {error}") from error
