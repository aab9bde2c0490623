"""Commands that tell a waiting node to bootstrap a cluster (REDRAFT FOUND) or join one (REDRAFT INVITE)."""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from redraft.commands import parse
from redraft.common.addresses import redact, split_address
from redraft.errors import CommandError
from redraft.ids import MAX_SHARDS, NodeId

ARITY = 6
MAX_REPLICAS = 9
SHARED_PORT = "SHAREDPORT"
"""The error code for FOUND or INVITE, with any arguments, at a port that several waiting processes share."""


class Invitation(NamedTuple):
    """REDRAFT FOUND NODE MEMBERS SHARDS REPLICAS."""

    node: NodeId
    """The receiver's node id."""
    members: str
    """The initial members as a comma-separated list of ID=HOST:PORT."""
    shards: int
    replicas: int

    @property
    def cluster_id(self) -> str:
        """The id of the new cluster."""
        return new_cluster_id(self.members, self.shards, self.replicas if self.shards > 1 else 0)


class JoinInvitation(NamedTuple):
    """REDRAFT INVITE HOST:PORT."""

    address: str
    """The address of a node of the cluster."""


def read_members(text: str) -> dict[NodeId, str]:
    """`1=host:port,2=host:port` as a dict. Raises ValueError."""
    members: dict[NodeId, str] = {}
    for word in map(str.strip, text.split(",")):
        number, equals, address = word.partition("=")
        try:
            split_address(address)
        except ValueError:
            equals = ""
        if not (equals and number.isascii() and number.isdecimal() and int(number)):
            shown = word if redact(text) == text else redact(text)  # A password may contain commas.
            raise ValueError(f"'{shown}' is not ID=HOST:PORT")
        if NodeId(int(number)) in members:
            raise ValueError(f"node id {number} is listed twice")
        if address in members.values():
            raise ValueError(f"the address {address} is listed twice")
        members[NodeId(int(number))] = address
    return members


def parse_join_invitation(argv: list[bytes]) -> JoinInvitation:
    """Parse the arguments of REDRAFT INVITE. Raises CommandError."""
    if len(argv) != 3:
        raise CommandError("ERR wrong number of arguments for 'redraft|invite' command")
    address = argv[2].decode("latin-1")
    try:
        split_address(address)
    except ValueError as error:
        raise CommandError(f"ERR {error}") from error
    return JoinInvitation(address)


def read_invitation(argv: list[bytes]) -> Invitation:
    """Parse the arguments of REDRAFT FOUND. Raises CommandError."""
    if len(argv) != ARITY:
        raise CommandError("ERR wrong number of arguments for 'redraft|found' command")
    node = parse.integer_in(argv[2], 1, (1 << 63) - 1, "ERR node id must be a positive integer")
    shards = parse.integer_in(argv[4], 1, MAX_SHARDS, f"ERR a cluster has 1 to {MAX_SHARDS} shards")
    replicas = parse.integer_in(argv[5], 1, MAX_REPLICAS, f"ERR a shard has 1 to {MAX_REPLICAS} replicas")
    members = argv[3].decode("latin-1")
    try:
        if NodeId(node) not in read_members(members):
            raise CommandError(f"ERR node {node} is not among the members")
    except ValueError as error:
        raise CommandError(f"ERR {error}") from error
    return Invitation(NodeId(node), members, shards, replicas)


def new_cluster_id(members: str, shards: int, replicas: int) -> str:
    """Derive a cluster id from the bootstrap parameters. `replicas` is 0 if every node holds every shard.

    Each initial member computes the id independently, so the hashed text must be the same in all versions.
    """
    parameters = members + (f" of {shards} shards, each on {replicas} nodes" if replicas else "")
    return hashlib.sha1(parameters.encode()).hexdigest()
