"""Messages between the parent of `--processes` and a child, as JSON lines over an inherited socket pair.

Both sides send requests, and answer each of the other's with one `Result`, in order.
"""

from __future__ import annotations

import msgspec

from redraft.node.base.shared_config import PauseChange, RewriteConfig, SetConfig

FD_VARIABLE = "REDRAFT_CONTROL_FD"
"""The environment variable that holds the child's end of the socket pair."""


class Register(msgspec.Struct, frozen=True, tag=True):
    """From a child that has loaded its data. It serves clients only after a successful result."""


class Sources(msgspec.Struct, frozen=True, tag=True):
    """To a child: the files that the parent has read, for INFO and CONFIG GET."""

    config_file: bytes
    aclfile: bytes
    acl_path: bytes = b""


class Inherited(msgspec.Struct, frozen=True, tag=True):
    """From a child: the values that it has taken from the cluster."""

    values: dict[str, str]
    version: int
    """That of the metadata."""


class Revert(msgspec.Struct, frozen=True, tag=True):
    """To a child: undo the last `SetConfig`, if it succeeded."""


class Ping(msgspec.Struct, frozen=True, tag=True):
    """To a child: a liveness check of its event loop."""


class Stop(msgspec.Struct, frozen=True, tag=True):
    """From a child: SHUTDOWN at the shared port. To a child: how to treat the SIGTERM that follows."""

    flush: bool


class Result(msgspec.Struct, frozen=True, tag=True):
    """The answer to a request."""

    error: str = ""
    """The error reply for the client; empty on success."""


Message = SetConfig | RewriteConfig | Register | Sources | Inherited | Revert | Ping | Stop | PauseChange | Result
_decoder = msgspec.json.Decoder(Message)


def failure(error: Exception) -> Result:
    """The result of a refused request. The error may quote a path that is not UTF-8."""
    return Result(str(error).encode(errors="replace").decode())


def encode(message: Message) -> bytes:
    """Encode a message as one JSON line."""
    return msgspec.json.encode(message) + b"\n"


class MessageReader:
    """Splits a byte stream into messages."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes | bytearray) -> list[Message]:
        """The messages that `data` completes."""
        self._buffer += data
        if b"\n" not in data:
            return []
        *lines, self._buffer = self._buffer.split(b"\n")
        return [_decoder.decode(line) for line in lines]
