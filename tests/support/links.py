"""Inbound links to a node, without a handshake."""

from __future__ import annotations

from redraft.node.peers.inbound import IncomingLink, KeepaliveLink


def frame_link(node, peer):
    return IncomingLink(node.network.inbound, node.network.liveness, node.network.fencing.now, peer)


def keepalive_link(node, peer):
    return KeepaliveLink(node.network.inbound, node.network.liveness, peer)
