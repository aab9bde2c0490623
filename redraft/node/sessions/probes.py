"""Recognizes clients that send discovery commands only to learn what kind of server they have reached.

StackExchange.Redis opens its connections to any server with CONFIG GET, SENTINEL MASTERS and CLUSTER NODES. From other
clients, the last two show that Sentinel or cluster clients are in use, which changes how the nodes treat further
connections. The commands cannot simply be exempt: SENTINEL MASTERS is all that redis-py asks a Sentinel.
"""

from __future__ import annotations

from redraft.node.sessions.session import Session

PROBING_LIBRARY = b"SE.Redis"
READ_CONFIG = "read-config"
"""In `Session.flags` after CONFIG GET, which no client sends to a server that it takes for a Sentinel."""
ASKED_MASTERS = "asked-masters"
"""In `Session.flags` after SENTINEL MASTERS, which no client sends to a server that it takes for a cluster."""


def probes_for_sentinel(session: Session) -> bool:
    """Whether a session's SENTINEL MASTERS is only a probe."""
    return READ_CONFIG in session.flags or _names_probing_library(session)


def probes_for_cluster(session: Session) -> bool:
    """Whether a session's request for the cluster's topology is only a probe."""
    return ASKED_MASTERS in session.flags or _names_probing_library(session)


def _names_probing_library(session: Session) -> bool:
    return PROBING_LIBRARY in session.details.library_name or PROBING_LIBRARY in session.details.name
