"""How the node is: `/livez` and `/readyz` for load balancers and Kubernetes, `/version` and `/status` for people."""

from __future__ import annotations

import platform

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response

from redraft import __version__
from redraft.http.problems import Problem, checked
from redraft.http.view import NodeView, as_text, ask
from redraft.resp.client import ErrorReply

_TELLING = (b"STATUS", b"VIEW", b"SHARDS")
"""The subcommands of REDRAFT that a node answers without asking other nodes."""


class Health:
    """The answers of one node."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def livez(self, request: Request) -> Response:
        """Report that the node is alive: being able to answer is the whole check."""
        return PlainTextResponse("ok\n")

    async def readyz(self, request: Request) -> Response:
        """Whether clients should come to this node now; if not, why."""
        if reason := self._node.why_not_ready():
            raise Problem(503, reason)
        return PlainTextResponse("ok\n")

    async def version(self, request: Request) -> Response:
        """Which redraft this is."""
        return JSONResponse({"version": __version__, "python": platform.python_version()})

    async def status(self, request: Request) -> Response:
        """The node, the members of its cluster and its shards, as REDRAFT STATUS, MEMBERS and SHARDS tell them. While
        nobody leads, the members are as this node knows them."""
        reason = self._node.why_not_ready()
        own, view, shards = map(checked, await self._node.ask(*((b"REDRAFT", each) for each in _TELLING)))
        members = None if reason else await ask(self._node, b"REDRAFT", b"MEMBERS")
        if members is None or isinstance(members, ErrorReply):  # the leader may have gone just now
            members = view
        found = {"ready": not reason, "reason": reason or None, "node": own, "members": members, "shards": shards}
        return JSONResponse(as_text(found))
