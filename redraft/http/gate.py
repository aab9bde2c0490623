"""HTTP access control: the rules of the Redis port, plus defenses against browser-based attacks.

* Without a password, protected mode rejects remote clients.
* A request runs as the ACL user that basic authentication names. A bearer token is a password of `default`, and a
  request without credentials runs as `default` if that user needs no password.
* CSRF: a state-changing request is rejected if its `Origin` is another site.
* DNS rebinding: in protected mode, `Host` must be `localhost` or an IP address.

`/livez` and `/readyz` need no password, so that load balancers can probe them. Nor do the static files, which error
pages use.
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from redraft.http.problems import Problem
from redraft.http.rendering import ASSETS
from redraft.http.view import NodeView, UnavailableError

PUBLIC_PATHS = ("/livez", "/readyz", *ASSETS)
"""Paths that need no password."""
SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
USER = b"default"
VIEW = "redraft.view"
"""The key in the ASGI scope of the `NodeView` that acts as the request's user."""


class AccessControl:
    """Middleware that checks access before a request reaches the application."""

    def __init__(self, inner: ASGIApp, node: NodeView) -> None:
        self._inner = inner
        self._node = node

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject an ASGI request or pass it to the application."""
        try:
            scope[VIEW] = await self._check(scope)
        except Problem as problem:
            await problem.response(scope["path"])(scope, receive, send)
            return
        await self._inner(scope, receive, send)

    async def _check(self, scope: Scope) -> NodeView:
        """Return the view for a request. Raises Problem if the client may not make this request."""
        node, headers = self._node, Headers(scope=scope)
        if scope["type"] != "http":
            raise Problem(400, "this port accepts only HTTP requests")
        host, port = scope["client"] or ("", 0)
        if node.is_protected_from(host):
            raise Problem(
                403,
                "protected mode: only local clients are accepted while no password is set; set requirepass, or set "
                "protected-mode to no",
            )
        origin = headers.get("origin")
        is_cross_origin = origin is not None and origin.partition("://")[2] != headers.get("host")
        if is_cross_origin and scope["method"] not in SAFE_METHODS:
            raise Problem(403, "cross-origin requests may not modify data")
        if node.is_protected() and not _is_localhost_or_ip(headers.get("host", "localhost")):
            raise Problem(403, "protected mode: the Host header must be localhost or an IP address")
        if scope["path"] in PUBLIC_PATHS:
            return node
        try:
            view = await node.authenticate(*credentials(headers.get("authorization")), f"{host}:{port}")
        except UnavailableError as error:
            raise Problem(503, str(error)) from None
        if view is None:
            raise Problem(
                401,
                "authentication required: send a user name and password with basic auth, or the password of the user "
                "default as a bearer token",
            )
        return view


def credentials(header: str | None) -> tuple[bytes, bytes]:
    """Parse an Authorization header into user and password. A missing header means the default user without a password;
    a malformed one yields two empty strings."""
    if header is None:
        return USER, b""
    scheme, _, word = header.strip().partition(" ")
    word = word.strip()
    if scheme.lower() == "bearer":
        return USER, word.encode("latin-1")
    try:
        user, colon, password = base64.b64decode(word, validate=True).partition(b":")
    except binascii.Error, ValueError:
        return b"", b""
    return (user, password) if colon and scheme.lower() == "basic" else (b"", b"")


def _is_localhost_or_ip(host: str) -> bool:
    """Whether a Host header is `localhost` or an IP address, neither of which DNS rebinding can produce."""
    try:
        name = urlsplit(f"//{host}").hostname or ""
        return name == "localhost" or bool(ipaddress.ip_address(name))
    except ValueError:
        return False
