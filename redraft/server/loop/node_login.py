"""Authenticates a connection that a node or its supervisor opens as a client (`node.transport.login`)."""

from __future__ import annotations

from redraft.node.transport import key_mismatch
from redraft.node.transport.handshake import HandshakeError
from redraft.node.transport.login import LOGIN, login_proof
from redraft.resp.client import ErrorReply
from redraft.server.loop.peer_dialer import ask, ask_or_error
from redraft.server.net.stream import Stream


async def log_in(stream: Stream, secret: bytes, password: bytes) -> None:
    """Log in with `cluster-secret`, or else `requirepass`. If that is refused, as by an older version, continue as the
    default user. Raises OSError, HandshakeError."""
    if not await prove_key(stream, secret or password) and password:
        await ask(stream, b"AUTH", password)


async def prove_key(stream: Stream, key: bytes) -> bool:
    """Try to log in with a peer key, and return whether it was accepted. Raises OSError, HandshakeError."""
    if not key or not isinstance(nonce := await ask_or_error(stream, *LOGIN), bytes):
        return False
    return not isinstance(await ask_or_error(stream, *LOGIN, login_proof(key, nonce)), ErrorReply)


def explain_failed_login(error: HandshakeError, secret: bytes, password: bytes) -> str:
    """Which option is missing or wrong, if a member has refused `log_in` or a later command for lack of rights. Empty
    for other errors."""
    text = str(error)
    is_password_unwanted = "without any password" in text
    if is_password_unwanted and not secret:
        return key_mismatch.missing_password(having=key_mismatch.THIS_NODE, lacking="the cluster")
    if "WRONGPASS" in text and not secret:
        return key_mismatch.wrong_password(key_mismatch.THIS_NODE, "the cluster")
    if is_password_unwanted or any(prefix in text for prefix in ("NOAUTH", "NOPERM", "WRONGPASS")):
        return key_mismatch.explain_refusal(secret, password, "the cluster")
    return ""
