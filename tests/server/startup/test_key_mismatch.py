"""A missing peer key and a wrong one get different messages, on each path by which a process meets its cluster."""

from __future__ import annotations

import pytest

from redraft.commands.errors import NO_AUTH, WRONG_PASS
from redraft.config.settings import Settings
from redraft.features.gateway.description import WRONG_KEY
from redraft.node.base.credentials import Cluster
from redraft.node.transport.handshake import HandshakeError
from redraft.node.transport.key_mismatch import explain_bad_proof
from redraft.server.startup.gateway import _explain

NO_PASSWORD = "ERR AUTH <password> called without any password configured for the default user."
HAS_NEITHER = "missing cluster secret: this node has neither cluster-secret nor requirepass"
WRONG_SECRET = "wrong cluster secret: this node has a cluster-secret that"


def credentials(options: str) -> Cluster:
    """Parse SECRET/PASSWORD."""
    return Cluster("id", *options.encode().split(b"/"))


@pytest.mark.parametrize(
    ("own", "other", "message"),
    [
        ("/", "a/", HAS_NEITHER),
        ("/", "/p", HAS_NEITHER),
        ("a/", "b/", WRONG_SECRET),
        ("a/p", "b/p", WRONG_SECRET),
        ("a/", "/", "missing cluster secret: this node has a cluster-secret, but node 2 has none"),
        ("a/p", "/p", "missing cluster secret: this node has a cluster-secret, but node 2 has none"),
        ("/p", "/", "missing password: this node has a requirepass, but node 2 has none"),
        ("/p", "/q", "missing cluster secret or wrong password: this node has no cluster-secret"),
        ("/p", "a/p", "missing cluster secret or wrong password: this node has no cluster-secret"),
    ],
)
def test_an_invalid_proof_shows_who_lacks_the_key(own: str, other: str, message: str) -> None:
    proof = credentials(other).sign(b"text")
    assert explain_bad_proof(credentials(own), "node 2", lambda each: each.verify(b"text", proof)).startswith(message)


@pytest.mark.parametrize(
    ("own", "reply", "message"),
    [
        ("/", NO_AUTH, HAS_NEITHER),
        ("a/", NO_AUTH, WRONG_SECRET),
        ("a/p", WRONG_PASS, WRONG_SECRET),
        ("a/p", NO_PASSWORD, WRONG_SECRET),
        ("a/", f"ERR {WRONG_KEY}", WRONG_SECRET),
        ("/p", WRONG_PASS, "wrong password: this node has a requirepass that the cluster does not have"),
        ("/p", NO_PASSWORD, "missing password: this node has a requirepass, but the cluster has none"),
        ("/p", f"ERR {WRONG_KEY}", "missing cluster secret: the cluster has a cluster-secret, but this node has none"),
        ("a/", "ERR something else", "the peer replied: ERR something else"),
    ],
)
def test_a_refused_login_names_the_option_at_fault(own: str, reply: str, message: str) -> None:
    settings = Settings(cluster_secret=credentials(own).secret, requirepass=credentials(own).password)
    assert _explain(HandshakeError(f"the peer replied: {reply}"), settings, has_tls=False).startswith(message)
