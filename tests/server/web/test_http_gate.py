"""Access control on the HTTP port."""

from __future__ import annotations

import base64
from typing import Any

import pytest
from starlette.responses import PlainTextResponse

from redraft.http.gate import AccessControl

NEAR, FAR = "127.0.0.1", "192.0.2.7"
BASIC = "Basic " + base64.b64encode(b"default:secret").decode()


class StubNode:
    """A stub with the parts of the node that access control uses."""

    def __init__(self, password: bytes, protected_mode: bool = True) -> None:
        self._password = password
        self._protected_mode = protected_mode

    def is_protected(self) -> bool:
        return self._protected_mode and not self._password

    def is_protected_from(self, host: str) -> bool:
        return self.is_protected() and host != NEAR

    async def authenticate(self, user: bytes, password: bytes, client: str) -> StubNode | None:
        return self if user == b"default" and (not self._password or password == self._password) else None


async def status(
    node: StubNode,
    method: str = "GET",
    path: str = "/status",
    host: str = NEAR,
    name: str = "127.0.0.1:80",
    **headers: str,
) -> int:
    """Return a request's status, 200 if it is admitted. `name` is the host name that the client uses."""
    found = []

    async def send(message: Any) -> None:
        if message["type"] == "http.response.start":
            found.append(message["status"])

    pairs = [(name.encode(), value.encode()) for name, value in {"host": name, **headers}.items()]
    scope = {"type": "http", "method": method, "path": path, "headers": pairs, "client": (host, 5)}
    await AccessControl(PlainTextResponse("in"), node)(scope, None, send)  # type: ignore[arg-type]
    return int(found[0])


async def test_without_a_password_only_loopback_clients_are_admitted() -> None:
    assert await status(StubNode(b"")) == 200
    assert await status(StubNode(b""), host=FAR) == 403
    assert await status(StubNode(b""), host=FAR, path="/livez") == 403
    assert await status(StubNode(b"", protected_mode=False), host=FAR) == 200


@pytest.mark.parametrize(
    ("header", "answer"),
    [
        (BASIC, 200),
        (BASIC.replace("Basic", "basic"), 200),
        ("Bearer secret", 200),
        ("Bearer other", 401),
        ("Bearer", 401),
        ("Basic " + base64.b64encode(b"other:secret").decode(), 401),
        ("Basic " + base64.b64encode(b"defaultsecret").decode(), 401),
        ("Basic secret", 401),
        ("Digest secret", 401),
        ("Basic é", 401),
        ("", 401),
    ],
)
async def test_a_configured_password_is_required(header: str, answer: int) -> None:
    assert await status(StubNode(b"secret"), host=FAR, authorization=header) == answer


async def test_a_load_balancer_needs_no_password() -> None:
    assert await status(StubNode(b"secret"), host=FAR) == 401
    assert await status(StubNode(b"secret"), host=FAR, path="/livez") == 200
    assert await status(StubNode(b"secret"), host=FAR, path="/readyz") == 200


@pytest.mark.parametrize(
    ("name", "answer"),
    [("localhost", 200), ("localhost:8080", 200), ("[::1]:8080", 200), ("evil.example", 403), ("", 403), ("[", 403)],
)
async def test_dns_rebinding_is_rejected(name: str, answer: int) -> None:
    assert await status(StubNode(b""), name=name) == answer
    assert await status(StubNode(b"", protected_mode=False), name=name) == 200


async def test_cross_origin_writes_are_rejected() -> None:
    assert await status(StubNode(b""), "PUT", origin="http://127.0.0.1:80") == 200
    assert await status(StubNode(b""), "PUT") == 200
    for origin in ("http://evil.example", "http://127.0.0.1:81", "null", "http://["):
        assert await status(StubNode(b""), "PUT", origin=origin) == 403
        assert await status(StubNode(b""), "GET", origin=origin) == 200
