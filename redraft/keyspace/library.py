"""The sources of scripts and functions, as every replica knows them.

A client calls a script by its SHA-1 once a server has seen it. Any node may come to lead, so what one has seen all must
know: the log says it, and the image has it. It is bounded: of the scripts, the oldest are forgotten (clients send them
again when they are told so, as after Redis's restart). Functions are data, and stay.

A `Library` is never changed: whoever changes it puts another in its place.
"""

from __future__ import annotations

import hashlib

import msgspec
from msgspec import structs

MOST_SCRIPT_BYTES = 4 * 1024 * 1024
"""The limit for all scripts together: each flush writes all of them."""


class Sources(dict[str, bytes]):
    """Scripts by SHA-1, with their total size, so that adding one to a copy need not sum up thousands again."""

    __slots__ = ("size_bytes",)

    def __init__(self, scripts: dict[str, bytes]) -> None:
        super().__init__(scripts)
        self.size_bytes: int = scripts.size_bytes if isinstance(scripts, Sources) else sum(map(len, scripts.values()))

    def put_last(self, sha: str, source: bytes) -> None:
        """Add a script behind all others, also if it was here."""
        self.size_bytes += len(source) - len(self.pop(sha, b""))
        self[sha] = source

    def drop_first(self) -> None:
        """Forget the oldest."""
        self.size_bytes -= len(self.pop(next(iter(self))))


class Library(msgspec.Struct, frozen=True, array_like=True):
    """Scripts and libraries of functions."""

    scripts: dict[str, bytes] = {}
    """Their sources by SHA-1, the oldest first."""
    flushes: int = 0
    """How often all scripts were forgotten."""
    functions: dict[str, bytes] = {}
    """The code of each library of functions, by its name."""

    def with_script(self, source: bytes) -> Library:
        """This library with a script added."""
        scripts = Sources(self.scripts)
        scripts.put_last(sha1(source), source)
        while scripts.size_bytes > MOST_SCRIPT_BYTES and len(scripts) > 1:
            scripts.drop_first()
        return structs.replace(self, scripts=scripts)

    def without_scripts(self) -> Library:
        """SCRIPT FLUSH."""
        return structs.replace(self, scripts={}, flushes=self.flushes + 1)

    def with_functions(self, name: str, code: bytes) -> Library:
        """A library of functions was loaded; one of the same name is gone."""
        return structs.replace(self, functions={**self.functions, name: code})

    def with_all(self, other: Library) -> Library:
        """This library with the sources of another shard's added."""
        scripts = {**other.scripts, **self.scripts}
        return structs.replace(self, scripts=scripts, functions={**other.functions, **self.functions})

    def without_functions(self, *names: str) -> Library:
        """Libraries of functions were deleted."""
        kept = {name: code for name, code in self.functions.items() if name not in names}
        return structs.replace(self, functions=kept)


EMPTY = Library()
encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Library).decode


def sha1(source: bytes) -> str:
    """The name of a script."""
    return hashlib.sha1(source, usedforsecurity=False).hexdigest()
