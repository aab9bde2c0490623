"""The identity of a node with an empty directory: it bootstraps a cluster, alone or from a list, or joins one.

An empty directory is either new or that of a member that lost its data. Bootstrapping in the second case would create
a second cluster at a member's address. So a node first probes for existing members (`callers`), and initial members
also ask each other (`node.peers.bootstrap`). The probe misses members that are down; `require-bootstrap` closes that gap by
making a lone bootstrap explicit.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path

import trio

from redraft.cluster.invitation import Invitation, new_cluster_id, read_members
from redraft.common.addresses import split_address
from redraft.config.settings import Settings
from redraft.errors import UserError
from redraft.ids import NodeId
from redraft.server.net.certificates import Certificates
from redraft.server.net.connection import Listener
from redraft.server.startup.await_cluster import wait_for_invitation
from redraft.server.startup.join import ask_to_join, check_reachable
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity, alone, new_incarnation, read_identity

log = logging.getLogger("redraft.cluster")


def members_to_found(settings: Settings) -> dict[NodeId, str]:
    """Check that the cluster's options fit together, and return the nodes of `initial-cluster`. Raises UserError."""
    try:
        members = read_members(settings.initial_cluster) if settings.initial_cluster else {}
    except ValueError as error:
        raise UserError(f"redraft: initial-cluster: {error}", exit_code=2) from None
    if [bool(members), bool(settings.join), settings.bootstrap, settings.await_cluster].count(True) > 1:
        raise UserError(
            "redraft: initial-cluster, await-cluster and bootstrap found a cluster, join joins one: only one of them",
            exit_code=2,
        )
    if settings.rejoin and settings.node_id:
        raise UserError("redraft: who joins anew has a new number: rejoin and node-id do not go together", exit_code=2)
    for name, address in (
        ("join", settings.join), ("rejoin", settings.rejoin), ("announce-address", settings.announce_address),
    ):  # fmt: skip
        try:
            if address:
                split_address(address)
        except ValueError as error:
            raise UserError(f"redraft: {name}: {error}", exit_code=2) from None
    return members


def are_on_one_host(members: dict[NodeId, str]) -> bool:
    """Whether a list names no more than one host."""
    return len({split_address(each)[0] for each in members.values()}) <= 1


def may_found_again(settings: Settings, members: dict[NodeId, str]) -> bool:
    """Whether this start would found a cluster, at a port that a member of another may have had. Raises
    StorageError."""
    if settings.join or settings.await_cluster or not (settings.port or settings.tls_port):
        return False
    if settings.shared_port and members and are_on_one_host(members):
        return False  # the supervisor of this machine's processes has listened for all of them
    is_allowed = members or not _needs_bootstrap_flag(settings)
    return bool(is_allowed) and read_identity(Path(settings.dir)) is None


def _needs_bootstrap_flag(settings: Settings) -> bool:
    """Without a `cluster-secret` the node is taken for a standalone server, which needs no flag."""
    return settings.require_bootstrap and bool(settings.cluster_secret) and not settings.bootstrap


def check_may_bootstrap(settings: Settings) -> None:
    """Enforce `require-bootstrap` before an empty directory starts a cluster on its own. Raises UserError."""
    if _needs_bootstrap_flag(settings):
        raise UserError(
            f"redraft: {settings.dir} has no data: with --bootstrap this node is the first of a new cluster, with "
            "--join HOST:PORT it joins one. If it was of a cluster before, its data is gone: have it join, and take "
            "its old number out with redraft remove"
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
        first = _first(settings, members, address, certificates, None, listeners)
        directory = DataDirectory(path, first)
    elif directory.identity.founding or (directory.identity.removed and settings.rejoin):
        try:
            if directory.identity.removed and settings.rejoin:
                log.warning("%s is of a node that was removed from its cluster: its data goes, and it joins anew", path)
                settings.join = settings.rejoin
            first = _first(settings, members, address, certificates, directory.identity, listeners)
            if first is not None:
                directory.begin_anew(first)
        except BaseException:
            directory.close()
            raise
    if first is None and directory.identity.removed:
        directory.close()
        raise UserError(
            f"redraft: {settings.dir} is of node {directory.identity.node_id}, which was removed from its cluster: with"
            " --rejoin HOST:PORT it joins anew, and its data is deleted",
            exit_code=0,  # as when it hears of that while it runs: nobody is to start it again
        )
    if known is not None and first is None and settings.join:
        log.warning("%s is of a node of a cluster already: %s is not asked", settings.dir, settings.join)
    if known is not None and settings.bootstrap:
        log.warning(
            "%s is of a node already: --bootstrap says nothing; leave it out, or an emptied directory may found a "
            "second cluster", settings.dir,
        )  # fmt: skip
    if settings.node_id and directory.identity.node_id != settings.node_id:
        directory.close()
        raise UserError(f"redraft: {settings.dir} belongs to node {directory.identity.node_id}, not {settings.node_id}")
    default_shards = len(members) if settings.shared_port else 1  # With --processes, one per process.
    if (
        known is not None
        and first is None
        and settings.initial_shards not in (1, default_shards, directory.identity.shards)
    ):
        text = "initial-shards has no effect: %s belongs to an existing cluster of %d shards"
        log.warning(text, settings.dir, directory.identity.shards)
    return directory


def _first(
    settings: Settings,
    members: dict[NodeId, str],
    address: str,
    certificates: Certificates,
    known: NodeIdentity | None,
    listeners: Sequence[Listener] = (),
) -> NodeIdentity | None:
    """The identity of a node that has no data; None if the directory already has one. Raises UserError."""
    if settings.node_id and not members and (known is None or settings.join):
        raise UserError(
            f"redraft: {settings.dir} has no data, and without initial-cluster the cluster numbers its nodes itself:"
            " leave node-id out",
            exit_code=2,
        )
    if settings.join:
        return trio.run(ask_to_join, settings, address, certificates.peer, listeners)
    if members:
        shards, replicas = settings.initial_shards, _replicas(settings)
        if known is not None and known.cluster_id == new_cluster_id(settings.initial_cluster, shards, replicas):
            return None
        node = founder(settings, members, address)
        return _invited(Invitation(node, settings.initial_cluster, shards, replicas))
    if known is None and settings.await_cluster:
        check_reachable(address)
        told = trio.run(wait_for_invitation, settings, listeners, certificates)
        if isinstance(told, Invitation):
            return _invited(told)
        settings.join = told.address
        return trio.run(ask_to_join, settings, address, certificates.peer, listeners)
    if known is None:
        check_may_bootstrap(settings)
    if known is None and settings.cluster_secret and not settings.bootstrap:
        log.warning(
            "%s has no data and no existing member was detected: starting a new cluster. If this node lost its data, "
            "stop it, empty the directory and use --join. Set require-bootstrap yes to refuse such a start without "
            "--bootstrap", settings.dir,
        )  # fmt: skip
    return alone(settings.initial_shards, _replicas(settings)) if known is None else None


def _invited(invitation: Invitation) -> NodeIdentity:
    """The identity of a node that was invited to found a cluster with others."""
    addresses = {int(node): each for node, each in read_members(invitation.members).items()}
    shards = invitation.shards
    return NodeIdentity(
        FORMAT, invitation.node, invitation.cluster_id, sorted(addresses), addresses, incarnation=new_incarnation(),
        founding=len(addresses) > 1, shards=shards, replicas=invitation.replicas if shards > 1 else 0,
    )  # fmt: skip


def _replicas(settings: Settings) -> int:
    """How many nodes hold each shard of a new cluster; 0: all, as where there is one shard."""
    return settings.replicas if settings.initial_shards > 1 else 0


def founder(settings: Settings, members: dict[NodeId, str], address: str) -> NodeId:
    """Which node of a new cluster this one is: by its number, or else by its port. Raises UserError."""
    if settings.node_id:
        if NodeId(settings.node_id) not in members:
            raise UserError(f"redraft: initial-cluster has no node {settings.node_id}", exit_code=2)
        return NodeId(settings.node_id)
    here = [node for node, each in members.items() if each == address] or [
        node for node, each in members.items() if split_address(each)[1] == split_address(address)[1]
    ]
    if len(here) != 1:
        raise UserError("redraft: say with --node-id which node of initial-cluster this one is", exit_code=2)
    return here[0]
