"""Finds out whether a target stores the data that Redis 7.0 lacks."""

from __future__ import annotations

import secrets
from contextlib import suppress

from redraft.cli.common.client import Connector, NodeClient, RefusedError
from redraft.cli.transfer.field_commands import expire_fields
from redraft.cli.transfer.selection import Selection
from redraft.cli.transfer.shards import feature_level
from redraft.levels import REDIS_8
from redraft.rdb.formats import Feature

Features = frozenset[Feature]
ALL_FEATURES: Features = frozenset(Feature)


def target_features(connector: Connector, selection: Selection) -> Features:
    """The features that an import keeps: none below feature level 22, or at another server. Raises UserError."""
    with connector() as node:
        if not _has_redis_8_level(node):
            return frozenset()
    return ALL_FEATURES - {Feature.FIELD_TTLS} if selection.drops_field_ttls else ALL_FEATURES


def _has_redis_8_level(node: NodeClient) -> bool:
    with suppress(RefusedError):
        if feature_level(node) >= REDIS_8:
            return True
    try:  # the user may lack access to the status, and a new cluster may be about to reach the level
        node(*expire_fields(b"redraft:probe:" + secrets.token_hex().encode(), 1, [b""]))
    except RefusedError:
        return False
    return True
