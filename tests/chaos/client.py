"""A redis-py connection with no retries and unmodified replies.

redis-py normally strips known error prefixes and retries commands, which hides a command's exact outcome.
"""

from __future__ import annotations

import socket
import ssl
from functools import cache
from typing import Any

import redis
from redis import exceptions
from redis.backoff import NoBackoff
from redis.retry import Retry

from support.processes import ReplyError

FIRST_WORDS: dict[type[Exception], str] = {
    exceptions.ClusterDownError: "CLUSTERDOWN",
    exceptions.MovedError: "MOVED",
    exceptions.AskError: "ASK",
    exceptions.TryAgainError: "TRYAGAIN",
    exceptions.BusyLoadingError: "LOADING",
    exceptions.ExecAbortError: "EXECABORT",
    exceptions.ReadOnlyError: "READONLY",
}
BROKEN = (exceptions.ConnectionError, exceptions.TimeoutError, OSError)
"""The exceptions that indicate a broken connection."""


@cache
def _tls_context(ca: str, certificate: str, key: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(certificate, key)
    return context


class _TlsConnection(redis.SSLConnection):
    """Shares its context, since making one costs more than a handshake."""

    def _wrap_socket_with_ssl(self, sock: socket.socket) -> ssl.SSLSocket:
        return _tls_context(self.ca_certs, self.certfile, self.keyfile).wrap_socket(sock, server_hostname=self.host)


class Client:
    """A connection that sends pipelines and reads their replies in order."""

    def __init__(self, host: str, port: int, timeout: float, *, ssl: bool = False, **options: Any) -> None:
        """Connect. Raises one of BROKEN."""
        self._connection = (_TlsConnection if ssl else redis.Connection)(
            host=host, port=port, socket_timeout=timeout, socket_connect_timeout=timeout, retry=Retry(NoBackoff(), 0),
            driver_info=None, **options,  # redis-py would look up its own version in the file system each time
        )  # fmt: skip
        try:
            self._connection.connect()
        except exceptions.ClusterDownError as error:  # a node whose disk hangs refuses the handshake
            raise exceptions.ConnectionError(str(error)) from error

    def pipeline(self, commands: list[list[str]], blocks_seconds: float = 0) -> list[Any]:
        """Send commands and return their replies, with errors as `ReplyError`. Raises one of BROKEN."""
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        if blocks_seconds:
            self._connection.can_read(blocks_seconds)
        return [self._read() for _ in commands]

    def _read(self) -> Any:
        try:
            reply = self._connection.read_response()
        except BROKEN as error:
            if isinstance(error, exceptions.BusyLoadingError):
                return _as_reply(error)
            raise
        except exceptions.RedisError as error:
            return _as_reply(error)
        if isinstance(reply, list):
            return [_as_reply(each) if isinstance(each, Exception) else each for each in reply]
        return reply

    def close(self) -> None:
        """Close the connection."""
        self._connection.disconnect()


def _as_reply(error: Exception) -> ReplyError:
    word = FIRST_WORDS.get(type(error), "")
    return ReplyError(f"{word} {error}".strip())
