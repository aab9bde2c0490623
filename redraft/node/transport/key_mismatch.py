"""Says why two nodes do not accept each other's peer key: one lacks it, or they have different ones.

The key is `cluster-secret`, or else `requirepass`. A refusal tells nothing about the other side's key, so a message
claims only what this side can know: its own options, and whether a proof was made without a key, which anyone can
check. Parties are named by phrases such as "this node", "the cluster" or an address.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.node.base.credentials import Cluster

THIS_NODE = "this node"
_ALL_OR_NONE = "set it everywhere or nowhere"


def missing_secret(*, having: str, lacking: str) -> str:
    """Only one party has a `cluster-secret`."""
    return f"missing cluster secret: {having} has a cluster-secret, but {lacking} has none; {_ALL_OR_NONE}"


def missing_password(*, having: str, lacking: str) -> str:
    """Only one party has a `requirepass`."""
    return f"missing password: {having} has a requirepass, but {lacking} has none; {_ALL_OR_NONE}"


def wrong_secret(party: str, other: str) -> str:
    """`party` has a `cluster-secret`, which is not that of `other`."""
    return f"wrong cluster secret: {party} has a cluster-secret that {other} does not have; set the same on all nodes"


def wrong_password(party: str, other: str) -> str:
    """Both parties have a `requirepass`, but not the same."""
    return f"wrong password: {party} has a requirepass that {other} does not have; set the same on all nodes"


def explain_refusal(secret: bytes, password: bytes, other: str) -> str:
    """Why `other` does not accept this node, which has these options, if nothing is known about the other's key."""
    if secret:
        return wrong_secret(THIS_NODE, other)
    if password:
        return (
            f"missing cluster secret or wrong password: {THIS_NODE} has no cluster-secret, and {other} does not accept "
            "its requirepass instead; set the same cluster-secret on all nodes, or else the same requirepass"
        )
    return (
        f"missing cluster secret: {THIS_NODE} has neither cluster-secret nor requirepass, but {other} requires one; "
        "set the same on all nodes"
    )


def explain_bad_proof(own: Cluster, other: str, is_valid_for: Callable[[Cluster], bool]) -> str:
    """Why a proof from `other` is invalid for this node. `is_valid_for` verifies it with other credentials."""
    if is_valid_for(Cluster(own.id, b"")):
        return (missing_secret if own.secret else missing_password)(having=THIS_NODE, lacking=other)
    if own.secret and is_valid_for(Cluster(own.id, b"", own.password)):
        return missing_secret(having=THIS_NODE, lacking=other)
    return explain_refusal(own.secret, own.password, other)
