"""The health probes `/livez` and `/readyz`, and the endpoints `/version` and `/status`."""

from __future__ import annotations

import platform

from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response

from redraft import __version__
from redraft.cluster.view import decode_view
from redraft.http.members import member_rows
from redraft.http.problems import Problem, checked
from redraft.http.view import NodeView, as_text

_SUBCOMMANDS = (b"STATUS", b"SHARDS", b"OVERVIEW")
"""The subcommands of REDRAFT behind `/status`. None of them needs a leader."""


class Health:
    """Request handlers for health and status."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def livez(self, request: Request) -> Response:
        """Report that the node is alive: being able to answer is the whole check."""
        return PlainTextResponse("ok\n")

    async def readyz(self, request: Request) -> Response:
        """Return 200 if the node is ready for clients, or 503 with the reason."""
        shards = request.query_params.get("shards", "all")
        if shards not in ("all", "any"):
            raise Problem(400, "shards must be all or any")
        if reason := self._node.why_not_ready() if shards == "all" else self._node.why_not_partly_ready():
            raise Problem(503, reason)
        return PlainTextResponse("ok\n")

    async def version(self, request: Request) -> Response:
        """Return the redraft and Python versions."""
        return JSONResponse({"version": __version__, "python": platform.python_version()})

    async def status(self, request: Request) -> Response:
        """Return this node's status, the members and the shards as JSON. A shard's `applied-index` is this node's."""
        reason = self._node.why_not_ready()
        own, local, overview = map(checked, await self._node.ask(*((b"REDRAFT", each) for each in _SUBCOMMANDS)))
        view = decode_view(overview)
        members = await member_rows(self._node, view)
        applied = {row["id"]: row["applied-index"] for row in as_text(local)}
        shards = [
            shard.as_row() | {"commit-index": shard.commit_index or 0, "applied-index": applied.get(shard.id)}
            for shard in view.shards
        ]
        found = {"ready": not reason, "reason": reason or None, "node": own, "members": members, "shards": shards}
        return JSONResponse(as_text(found))
