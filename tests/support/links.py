"""Inbound links to a node, without a handshake."""

from __future__ import annotations

from redraft.node.peers.inbound import IncomingLink, PulseLink


def frame_link(node, peer):
    return IncomingLink(node.inbound, node.liveness, node.door.now, peer)


def keepalive_link(node, peer):
    return PulseLink(node.inbound, node.liveness, peer)
