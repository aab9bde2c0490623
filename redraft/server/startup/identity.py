"""Gives a node with an empty directory its identity: it bootstraps a cluster, alone or from a list, or joins one.

An empty directory is either new or belongs to a member that lost its data. Bootstrapping in the second case would
create a second cluster at a member's address. So a node first probes for existing members (`member_probe`), and initial
members also ask each other (`node.peers.bootstrap`). The probe misses members that are down; `require-bootstrap` closes
that gap by making a lone bootstrap explicit.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path

import trio

from redraft.cluster.invitation import Invitation, new_cluster_id, read_members
from redraft.common.addresses import split_address
from redraft.common.plural import counted
from redraft.config.options import BY_NAME
from redraft.config.settings import Settings
from redraft.errors import EXIT_OK, EXIT_USAGE, UserError
from redraft.ids import NodeId
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener
from redraft.server.startup.await_cluster import wait_for_invitation
from redraft.server.startup.join import check_reachable, join_cluster
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity, alone, new_incarnation, read_identity

log = logging.getLogger("redraft.cluster")


def parse_initial_members(settings: Settings) -> dict[NodeId, str]:
    """Validate the cluster options and return the members of `initial-cluster`. Raises UserError."""
    try:
        members = read_members(settings.initial_cluster) if settings.initial_cluster else {}
    except ValueError as error:
        raise UserError(f"initial-cluster: {error}", exit_code=EXIT_USAGE) from None
    if [bool(members), bool(settings.join), settings.bootstrap, settings.await_cluster].count(True) > 1:
        raise UserError(
            "initial-cluster, await-cluster, bootstrap and join are mutually exclusive: set only one of them",
            exit_code=EXIT_USAGE,
        )
    if settings.rejoin and settings.node_id:
        raise UserError("rejoin assigns a new node id and cannot be combined with node-id", exit_code=EXIT_USAGE)
    for name, address in (
        ("join", settings.join), ("rejoin", settings.rejoin), ("announce-address", settings.announce_address),
    ):  # fmt: skip
        try:
            if address:
                split_address(address)
        except ValueError as error:
            raise UserError(f"{name}: {error}", exit_code=EXIT_USAGE) from None
    return members


def are_on_one_host(members: dict[NodeId, str]) -> bool:
    """Whether all members have the same host."""
    return len({split_address(each)[0] for each in members.values()}) <= 1


def needs_member_probe(settings: Settings, members: dict[NodeId, str]) -> bool:
    """Whether startup would bootstrap a cluster on a port that an existing member may have used. Raises
    StorageError."""
    if settings.join or settings.await_cluster or not (settings.port or settings.tls_port):
        return False
    if settings.shared_port and members and are_on_one_host(members):
        return False  # the supervisor has already probed for all its children
    is_allowed = members or not _needs_bootstrap_flag(settings)
    return bool(is_allowed) and read_identity(Path(settings.dir)) is None


def _needs_bootstrap_flag(settings: Settings) -> bool:
    """Whether `--bootstrap` is required but missing. A node without `cluster-secret` is standalone and exempt."""
    return settings.require_bootstrap and bool(settings.cluster_secret) and not settings.bootstrap


def check_may_bootstrap(settings: Settings) -> None:
    """Enforce `require-bootstrap` before an empty directory starts a cluster on its own. Raises UserError."""
    if _needs_bootstrap_flag(settings):
        raise UserError(
            f"{settings.dir} has no data: use --bootstrap to start a new cluster, or --join HOST:PORT to "
            "join one. If this node was a member and lost its data, join again and remove its old id with redraft "
            "remove"
        )


def open_directory(
    settings: Settings,
    members: dict[NodeId, str],
    address: str,
    certificates: Certificates,
    listeners: Sequence[Listener] = (),
) -> DataDirectory:
    """Open the directory, and give it an identity if it needs one. Raises UserError, StorageError."""
    path = Path(settings.dir)
    known = read_identity(path)
    directory = None if known is None else DataDirectory(path)
    first = None
    if directory is None:
        first = _new_identity(settings, members, address, certificates, None, listeners)
        directory = DataDirectory(path, first)
    elif directory.identity.founding or (directory.identity.removed and settings.rejoin):
        try:
            if directory.identity.removed and settings.rejoin:
                log.warning(
                    "%s belongs to a node that was removed from its cluster: deleting its data and rejoining", path
                )
                settings.join = settings.rejoin
            first = _new_identity(settings, members, address, certificates, directory.identity, listeners)
            if first is not None:
                directory.reinitialize(first)
        except BaseException:
            directory.close()
            raise
    if first is None and directory.identity.removed:
        directory.close()
        raise UserError(
            f"{settings.dir} belongs to node {directory.identity.node_id}, which was removed from its "
            "cluster: use --rejoin HOST:PORT to delete its data and join again",
            exit_code=EXIT_OK,  # as for a removal at run time, so that supervisors do not restart it
        )
    if known is not None and first is None and settings.join:
        log.warning("%s already belongs to a cluster: ignoring --join %s", settings.dir, settings.join)
    if known is not None and settings.bootstrap:
        log.warning(
            "%s is already initialized: ignoring --bootstrap. Remove the flag, or the node may start a second "
            "cluster if it loses its data", settings.dir,
        )  # fmt: skip
    if settings.node_id and directory.identity.node_id != settings.node_id:
        directory.close()
        raise UserError(f"{settings.dir} belongs to node {directory.identity.node_id}, not {settings.node_id}")
    default_shards = len(members) if settings.shared_port else 1  # With --processes, one per process.
    if (
        known is not None
        and first is None
        and settings.initial_shards not in (1, default_shards, directory.identity.shards)
    ):
        text = "initial-shards has no effect: %s belongs to an existing cluster of %s"
        log.warning(text, settings.dir, counted(directory.identity.shards, "shard", grouped=False))
    return directory


def _new_identity(
    settings: Settings,
    members: dict[NodeId, str],
    address: str,
    certificates: Certificates,
    known: NodeIdentity | None,
    listeners: Sequence[Listener] = (),
) -> NodeIdentity | None:
    """Create the identity of a node without data, or return None to keep the existing one. Raises UserError."""
    if settings.node_id and not members and (known is None or settings.join):
        raise UserError(
            f"{settings.dir} has no data, and without initial-cluster node ids are assigned automatically: "
            "remove node-id",
            exit_code=EXIT_USAGE,
        )
    if settings.join:
        return trio.run(join_cluster, settings, address, certificates.peer, listeners)
    if members:
        shards, replicas = settings.initial_shards, _replicas(settings)
        if known is not None and known.cluster_id == new_cluster_id(settings.initial_cluster, shards, replicas):
            return None
        node = initial_member_id(settings, members, address)
        is_ignored = BY_NAME["replicas"] in settings.own and not (replicas or settings.recommended)
        if is_ignored and 0 < settings.replicas < len(members):
            log.warning("a single shard starts on all nodes; run redraft config set replicas %d", settings.replicas)
        return _bootstrap_identity(Invitation(node, settings.initial_cluster, shards, replicas))
    if known is None and settings.await_cluster:
        check_reachable(address)
        request = trio.run(wait_for_invitation, settings, listeners, certificates)
        if isinstance(request, Invitation):
            return _bootstrap_identity(request)
        settings.join = request.address
        return trio.run(join_cluster, settings, address, certificates.peer, listeners)
    if known is None:
        check_may_bootstrap(settings)
    if known is None and settings.cluster_secret and not settings.bootstrap:
        log.warning(
            "%s has no data and no existing member was detected: starting a new cluster. If this node lost its data, "
            "stop it, empty the directory and use --join. Set require-bootstrap yes to refuse such a start without "
            "--bootstrap", settings.dir,
        )  # fmt: skip
    return alone(settings.initial_shards, _replicas(settings)) if known is None else None


def _bootstrap_identity(invitation: Invitation) -> NodeIdentity:
    """Build the identity of an initial member."""
    addresses = {int(node): each for node, each in read_members(invitation.members).items()}
    shards = invitation.shards
    return NodeIdentity(
        FORMAT, invitation.node, invitation.cluster_id, sorted(addresses), addresses, incarnation=new_incarnation(),
        founding=len(addresses) > 1, shards=shards, replicas=invitation.replicas if shards > 1 else 0,
    )  # fmt: skip


def _replicas(settings: Settings) -> int:
    """Return a new cluster's replication factor; 0 means all nodes, as with a single shard."""
    return settings.replicas if settings.initial_shards > 1 else 0


def initial_member_id(settings: Settings, members: dict[NodeId, str], address: str) -> NodeId:
    """Find this node in `initial-cluster`, by id or else by address or port. Raises UserError."""
    if settings.node_id:
        if NodeId(settings.node_id) not in members:
            raise UserError(f"initial-cluster has no node {settings.node_id}", exit_code=EXIT_USAGE)
        return NodeId(settings.node_id)
    here = [node for node, each in members.items() if each == address] or [
        node for node, each in members.items() if split_address(each)[1] == split_address(address)[1]
    ]
    if len(here) != 1:
        raise UserError("cannot identify this node in initial-cluster: set --node-id", exit_code=EXIT_USAGE)
    return here[0]
