"""Direct connections to all members of a cluster, for commands that act on each node. Needs no leader."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from redraft.cli.common.client import (
    PROBE_TIMEOUT_SECONDS,
    TIMEOUT_SECONDS,
    Connector,
    NodeClient,
    TlsProvider,
    pairs,
)
from redraft.cli.common.versions import read_table
from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, UserError


@dataclass
class Member:
    """A member with its connection, if it has one, and its latest failure."""

    id: int
    address: str
    client: NodeClient | None = None
    error: UserError | None = None

    def call(self, *words: str | bytes) -> Any:
        """Return a command's reply, or record the error and return None."""
        try:
            return None if self.client is None else self.client(*words)
        except UserError as error:
            self.error = error
            if error.exit_code == EXIT_UNREACHABLE:
                self.client = None  # a late reply would be taken for that of the next command
            return None


@contextmanager
def connect_members(connector: Connector, tls: TlsProvider | None) -> Iterator[list[Member]]:
    """Yield the members in id order. The addresses given by the user are tried before the announced ones, which may be
    internal or lack TLS. Raises UserError if no node answers."""
    with ExitStack() as stack:
        first = stack.enter_context(connector())
        here = pairs(first("REDRAFT", "STATUS"))
        members = {each["id"]: Member(each["id"], each["address"]) for each in read_table(first)["nodes"]}
        if here["node-id"] in members:
            members[here["node-id"]].client = first
        elif not members or here.get("gateway-problem") is None:  # only a gateway has that field
            raise UserError(f"{first.address} is not a member of a cluster yet; try again", exit_code=EXIT_REFUSED)

        def attach(address: str) -> None:
            client = stack.enter_context(NodeClient(address, first.credentials, tls, PROBE_TIMEOUT_SECONDS))
            status = pairs(client("REDRAFT", "STATUS"))
            client.wait(TIMEOUT_SECONDS)
            if status["cluster-id"] == here["cluster-id"] and status["node-id"] in members:
                members[status["node-id"]].client = client

        def try_given(address: str) -> None:
            with suppress(UserError):
                attach(address)

        def try_announced(member: Member) -> UserError:
            """Return the error to report if the member remains unconnected."""
            try:
                attach(member.address)
            except UserError as error:
                return error
            return UserError(f"a different node answers at {member.address}", exit_code=EXIT_UNREACHABLE)

        with ThreadPoolExecutor(len(members)) as pool:
            if "," in connector.addresses:
                list(pool.map(try_given, {*connector.addresses.split(",")} - {first.address}))
            missing = [member for member in members.values() if member.client is None]
            errors = list(pool.map(try_announced, missing))
        for member, error in zip(missing, errors, strict=True):
            member.error = error if member.client is None else None
        yield [members[number] for number in sorted(members)]
