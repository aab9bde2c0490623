"""The Redis version that a node reports. Clients use it to decide which commands they may send."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

from redraft.levels import REDIS_8

AUTO = "auto"


class RedisVersion(NamedTuple):
    """A version, comparable with plain tuples such as `(7, 2)`."""

    major: int
    minor: int
    patch: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.{self.patch}"

    @property
    def number(self) -> int:
        """The version as 0x00MMmmpp, which scripts see as `redis.REDIS_VERSION_NUM`."""
        return self.major << 16 | self.minor << 8 | self.patch


REDIS_7_0 = RedisVersion(7, 0, 15)
NEWEST_REDIS = RedisVersion(8, 6, 0)
"""The highest version whose core commands and options all work; 8.8 adds arrays. A test derives it."""


@lru_cache(maxsize=8)
def parse_version(text: str) -> RedisVersion:
    """Parse `major.minor` or `major.minor.patch`. Raises ValueError."""
    match = re.fullmatch(r"([0-9]{1,3})\.([0-9]{1,3})(?:\.([0-9]{1,3}))?", text)
    if match is None or max(parts := [int(part) for part in match.groups("0")]) > 255:
        raise ValueError(f"invalid Redis version {text!r}")
    return RedisVersion(*parts)


def reported_version(setting: str, level: int) -> RedisVersion:
    """Resolve the `redis-version` option. `auto` promises no commands that the feature level still refuses."""
    if setting != AUTO:
        return parse_version(setting)
    return NEWEST_REDIS if level >= REDIS_8 else REDIS_7_0
