"""`redirect moved`: a client is told where the leader is, as Redis Cluster's clients expect it.

Each shard has a side of its own here (`side`), which knows who leads it. A leader counts as known while there is a link
to it: clients that are sent to a node which has just died would only come back. Until another is known they wait
(`forwarding`).
"""

from __future__ import annotations

from collections.abc import Iterable

from redraft.commands.command import Command
from redraft.common.addresses import is_anywhere
from redraft.errors import CommandError
from redraft.ids import NO_NODE, NodeId, Slot
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.session import Session
from redraft.node.peers.members import Members
from redraft.node.transport.outbox import Peers
from redraft.slots import key_slot


class Redirect:
    """Where one node sends clients that must ask another."""

    def __init__(self, node: NodeState[ShardState], state: ShardState, members: Members, peers: Peers) -> None:
        self._node = node
        self._shard = state.shard
        self._members = members
        self._peers = peers

    def applies_to(self, session: Session) -> bool:
        """Whether a session's client is sent to the leader rather than served by way of this node."""
        return (session.redirect or self._node.settings.redirect) == "moved"

    @property
    def mode(self) -> str:
        """What HELLO and INFO tell clients."""
        return "cluster" if self._node.settings.redirect == "moved" or len(self._node.sides) > 1 else "standalone"

    @property
    def role(self) -> str:
        """The node's role in Redis's terms. A node that passes commands on takes writes like any master, and clients
        would not send them to a replica."""
        node = self._node
        leads = node.loading or any(side.shard.raft.leader is not None for side in node.sides)
        return "master" if leads or node.settings.redirect == "proxy" else "slave"

    def leader(self) -> NodeId:
        """The leader, if it is known, has an address and can be reached; else NO_NODE."""
        leader = self.reached_leader()
        return leader if self._members.address(leader) else NO_NODE

    def reached_leader(self) -> NodeId:
        """The leader, if it is known and can be reached; else NO_NODE."""
        leader = self._shard.raft.leader_id
        return leader if leader == self._node.id or self._peers.linked(leader) else NO_NODE

    def maybe_error(self, command: Command, argv: list[bytes]) -> CommandError | None:
        """The error that sends a client to the leader; None where it is not known, or no key is named."""
        leader = self.leader()
        if (
            leader in (NO_NODE, self._node.id)
            or "pubsub" in command.flags
            or (slot := maybe_slot(command, argv)) is None
        ):
            return None
        return CommandError(self.error_texts([slot])[0])

    def error_texts(self, slots: Iterable[int]) -> list[str]:
        """The errors that send a client to the leader, which must be known, for each of some slots."""
        host, port = host_and_port(self._members.address(self.leader()))
        return [f"MOVED {slot} {host}:{port}" for slot in slots]


def host_and_port(address: str) -> tuple[str, int]:
    """A node's address as clients are told it: an IPv6 address stands without brackets. Empty and 0 if not known; with
    the port alone they go on with the host that they have."""
    host, _, port = address.rpartition(":")
    if is_anywhere(address):
        host = ""
    return host.strip("[]"), int(port or 0)


def maybe_slot(command: Command, argv: list[bytes]) -> Slot | None:
    """The slot of a command's first key; None where it names none."""
    try:
        positions = command.key_positions(argv)
    except CommandError:
        return None
    return key_slot(argv[positions[0]]) if positions else None
