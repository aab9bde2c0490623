"""Access control: the rules of the Redis port, and two more against attacks through browsers.

* Without a password protected mode keeps out clients on other machines, and else the password is asked for: by basic
  authentication (user `default`) or as a bearer token.
* A web page that somebody opens may send requests to whatever the browser reaches. So a request that changes something
  must not come from the page of another site (`Origin`); and in protected mode a name in `Host` must be `localhost`,
  since a stranger's name may be made to lead here (DNS rebinding).

`/livez` and `/readyz` need no password: a load balancer has none.
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from redraft.http.problems import Problem
from redraft.http.view import NodeView

OPEN = ("/livez", "/readyz")
"""Paths that need no password."""
CHANGES_NOTHING = ("GET", "HEAD", "OPTIONS")
USER = b"default"
CHALLENGE = {"www-authenticate": 'Basic realm="redraft", charset="UTF-8"'}


class Gate:
    """Middleware that checks access before a request reaches the application."""

    def __init__(self, inner: ASGIApp, node: NodeView) -> None:
        self._inner = inner
        self._node = node

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """An ASGI request."""
        try:
            self._check(scope)
        except Problem as problem:
            await problem.response()(scope, receive, send)
            return
        await self._inner(scope, receive, send)

    def _check(self, scope: Scope) -> None:
        """Raise Problem if the client may not make this request."""
        node, headers = self._node, Headers(scope=scope)
        if scope["type"] != "http":
            raise Problem(400, "this port speaks HTTP only")
        host, port = scope["client"] or ("", 0)
        if node.is_protected_from(host):
            raise Problem(
                403,
                "protected mode: while the node has no password (requirepass), only clients on its own machine are let "
                "in; set one, or set protected-mode to no",
            )
        origin = headers.get("origin")
        is_foreign = origin is not None and origin.partition("://")[2] != headers.get("host")
        if is_foreign and scope["method"] not in CHANGES_NOTHING:
            raise Problem(403, "a page of another site may change nothing here")
        if node.is_protected() and not _is_own_name(headers.get("host", "localhost")):
            raise Problem(403, "in protected mode this node is asked by its address or as localhost only")
        if scope["path"] not in OPEN and not node.lets_in(*credentials(headers.get("authorization")), f"{host}:{port}"):
            raise Problem(401, "the node's password is needed: user default, or as a bearer token", headers=CHALLENGE)


def credentials(header: str | None) -> tuple[bytes, bytes]:
    """User and password of an Authorization header; the default user and no password without a header; both empty if
    the header cannot be read."""
    if header is None:
        return USER, b""
    scheme, _, word = header.strip().partition(" ")
    word = word.strip()
    if scheme.lower() == "bearer":
        return USER, word.encode("latin-1")
    try:
        user, colon, password = base64.b64decode(word, validate=True).partition(b":")
    except (binascii.Error, ValueError):
        return b"", b""
    return (user, password) if colon and scheme.lower() == "basic" else (b"", b"")


def _is_own_name(host: str) -> bool:
    """Whether a Host header is `localhost` or an IP address, and so no name that a stranger could own."""
    try:
        name = urlsplit(f"//{host}").hostname or ""
        return name == "localhost" or bool(ipaddress.ip_address(name))
    except ValueError:
        return False
