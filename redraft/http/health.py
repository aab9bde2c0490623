"""The health probes `/livez` and `/readyz`, and the endpoints `/version` and `/status`."""

from __future__ import annotations

import platform

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response

from redraft import __version__
from redraft.http.problems import Problem, checked
from redraft.http.view import NodeView, as_text, ask
from redraft.resp.client import ErrorReply

_LOCAL_SUBCOMMANDS = (b"STATUS", b"VIEW", b"SHARDS")
"""The subcommands of REDRAFT that a node answers without asking other nodes."""


class Health:
    """Request handlers for health and status."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def livez(self, request: Request) -> Response:
        """Report that the node is alive: being able to answer is the whole check."""
        return PlainTextResponse("ok\n")

    async def readyz(self, request: Request) -> Response:
        """Return 200 if the node is ready for clients, or 503 with the reason."""
        if reason := self._node.why_not_ready():
            raise Problem(503, reason)
        return PlainTextResponse("ok\n")

    async def version(self, request: Request) -> Response:
        """Return the redraft and Python versions."""
        return JSONResponse({"version": __version__, "python": platform.python_version()})

    async def status(self, request: Request) -> Response:
        """Return REDRAFT STATUS, MEMBERS and SHARDS as JSON. Without a leader, members come from the local view."""
        reason = self._node.why_not_ready()
        own, view, shards = map(checked, await self._node.ask(*((b"REDRAFT", each) for each in _LOCAL_SUBCOMMANDS)))
        members = None if reason else await ask(self._node, b"REDRAFT", b"MEMBERS")
        if members is None or isinstance(members, ErrorReply):  # the leader may have just failed
            members = view
        found = {"ready": not reason, "reason": reason or None, "node": own, "members": members, "shards": shards}
        return JSONResponse(as_text(found))
