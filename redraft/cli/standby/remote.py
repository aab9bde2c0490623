"""One of the two clusters, as the command line reaches it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import msgspec

from redraft.cli.common.client import (
    PROBE_TIMEOUT_SECONDS,
    TIMEOUT_SECONDS,
    Connector,
    Credentials,
    NodeClient,
    RefusedError,
    Tls,
)
from redraft.cli.common.versions import is_unsupported
from redraft.cluster.live_copies import Replication
from redraft.cluster.view import decode_view
from redraft.common.addresses import parse_endpoints
from redraft.errors import EXIT_REFUSED, EXIT_UNKNOWN_OUTCOME, EXIT_UNREACHABLE, UserError
from redraft.features.standby.stream.messages import Describe, Description, Request
from redraft.keyspace.replication import encode
from redraft.levels import OUTGOING_STREAM

_TRANSIENT = ("CLUSTERDOWN", "TRYAGAIN", "LOADING", "UNKNOWN")


def is_transient(error: UserError) -> bool:
    """Whether the same request may succeed later."""
    return error.exit_code == EXIT_UNREACHABLE or str(error).startswith(_TRANSIENT)


class Remote:
    """It connects when needed, and after a failure also to another node."""

    def __init__(self, addresses: str, credentials: Credentials, tls: Tls | None) -> None:
        self.addresses, self.credentials, self.tls = addresses, credentials, tls
        self.timeout_seconds = TIMEOUT_SECONDS
        self._connector = Connector(addresses, credentials, tls)
        self._node: NodeClient | None = None

    def other(self, addresses: Sequence[str], tls: Tls) -> Remote:
        """Another cluster, with this one's credentials unless a URL has some. `tls` is for rediss:// addresses."""
        endpoints = parse_endpoints(",".join(dict.fromkeys(addresses)))
        given = [Credentials(*each.credentials()) for each in endpoints if each.password]
        listed = ",".join(each.address for each in endpoints)
        return Remote(listed, given[0] if given else self.credentials, tls if endpoints[0].tls else None)

    def new_connection(self) -> NodeClient:
        """A connection for an optional request, which the caller must close. It neither prompts for a password nor
        waits long for a node. Raises UserError."""
        addresses = [self._node.address] if self._node is not None else self.addresses.split(",")
        for address in addresses[:-1]:
            with suppress(UserError):
                return NodeClient(address, self.credentials, self.tls, PROBE_TIMEOUT_SECONDS)
        return NodeClient(addresses[-1], self.credentials, self.tls, PROBE_TIMEOUT_SECONDS)

    def _connected(self) -> NodeClient:
        if self._node is None:
            self._connector.timeout_seconds = self.timeout_seconds
            self._node = self._connector()
            self.credentials = self._node.credentials
        return self._node

    @contextmanager
    def current_connection(self) -> Iterator[NodeClient]:
        """Lend the open connection, which stays logged in when a source's users replace a standby's passwords.
        Raises UserError."""
        try:
            yield self._connected()
        except UserError as error:
            if is_transient(error):
                self.close()
            raise

    def _call(self, *words: str | bytes) -> Any:
        try:
            return self._connected()("REDRAFT", *words)
        except UserError as error:
            if is_transient(error):
                self.close()
                first, *others = self._connector.addresses.split(",")
                self._connector.addresses = ",".join([*others, first])
            elif is_unsupported(error):
                text = f"{self.addresses} needs feature level {OUTGOING_STREAM}: upgrade all of its nodes"
                raise RefusedError(text, exit_code=EXIT_REFUSED) from error
            raise

    def change(self, *words: str) -> Any:
        """Send REDRAFT STANDBY. Raises UserError."""
        self._connected()
        try:
            return self._call("STANDBY", *words)
        except UserError as error:
            if is_transient(error):
                text = f"{error}; the change may have been made, and the command is safe to repeat"
                raise UserError(text, exit_code=EXIT_UNKNOWN_OUTCOME) from error
            raise RefusedError(str(error).removeprefix("ERR "), exit_code=error.exit_code) from error

    def ask[T](self, request: Request, answer: type[T]) -> T:
        """Send REDRAFT STREAM. Raises UserError."""
        return msgspec.msgpack.decode(self._call("STREAM", encode(request)), type=answer)

    def describe(self) -> Description:
        """Its current state, which needs the leaders of all shards. Raises UserError."""
        return self.ask(Describe(), Description)

    def report(self) -> Replication:
        """What its nodes know, also without a leader. Raises UserError."""
        return decode_view(self._call("OVERVIEW")).replication

    def close(self) -> None:
        """Disconnect."""
        if self._node is not None:
            self._node.close()
            self._node = None
