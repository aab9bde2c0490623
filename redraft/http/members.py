"""`/members`: list, add and remove cluster members.

A new node always initiates its own join, because it must prove that it knows the cluster secret. It gets a member's
address from `--join` or, if started with `--await-cluster`, from an invitation sent here.
"""

from __future__ import annotations

import re
from typing import Any

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from redraft.cluster.view import ClusterView, decode_view
from redraft.http.bodies import read_body
from redraft.http.problems import Problem, checked
from redraft.http.view import NodeView, as_text, ask
from redraft.resp.client import ErrorReply

MAX_ADDRESS_BYTES = 4096
ID_PATTERN = "[1-9][0-9]{0,17}"


class AddMemberRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `POST /members`: the address of a node that waits for a cluster."""

    address: str


_decode = msgspec.json.Decoder(AddMemberRequest).decode


class Members:
    """Request handlers for `/members`."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def all(self, request: Request) -> Response:
        """Dispatch a request for `/members` by its method."""
        return await (self.add(request) if request.method == "POST" else self.list(request))

    async def list(self, request: Request) -> Response:
        """Return the members, with their lag over all shards; 503 if no shard has a leader."""
        view = await self._view()
        if len(view.unavailable) == len(view.shards):  # wait for an election, like any command
            rows = checked(await ask(self._node, b"REDRAFT", b"MEMBERS"))
            # A node may still name the former leader of a shard that it lacks.
            may_lack = len(view.shards) > 1 or not all(each.shards_held for each in view.nodes)
            if may_lack and not any(shard.leader for shard in (await self._view()).shards):
                raise Problem(503, "no shard has a leader", "CLUSTERDOWN")
            return JSONResponse(as_text(rows))
        return JSONResponse(await member_rows(self._node, view))

    async def _view(self) -> ClusterView:
        return decode_view(checked(await ask(self._node, b"REDRAFT", b"OVERVIEW")))

    async def add(self, request: Request) -> Response:
        """Invite a node started with `--await-cluster`. It joins asynchronously."""
        try:
            address = _decode(await read_body(request, MAX_ADDRESS_BYTES)).address
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Problem(400, f"expected a JSON body with an address: {error}") from error
        if reason := await self._node.invite(address):
            raise Problem(409, reason)
        return Response(status_code=202)

    async def remove(self, request: Request) -> Response:
        """Remove a member, reachable or not. Responds once the removal is complete."""
        number = request.path_params["node"]
        if not re.fullmatch(ID_PATTERN, number):
            raise Problem(404, "the node ID must be a positive integer")
        return await change_cluster(self._node, b"REMOVE", number.encode())


async def change_cluster(node: NodeView, *words: bytes) -> Response:
    """Run a REDRAFT subcommand. The response is 204, or 409 if the cluster's state does not allow the change."""
    reply = await ask(node, b"REDRAFT", *words)
    if isinstance(reply, ErrorReply) and str(reply).startswith("ERR "):
        raise Problem(409, str(reply)[4:], "ERR")
    checked(reply)
    return Response(status_code=204)


async def member_rows(node: NodeView, view: ClusterView) -> list[Any]:
    """Return the rows of REDRAFT MEMBERS. A leader of an older version sends no report, so it is asked for them."""
    if view.serves and any(each.member.role == "leader" and each.usage is None for each in view.nodes):
        reply = None if node.why_not_ready() else await ask(node, b"REDRAFT", b"MEMBERS")
        if isinstance(reply, list):
            return [*as_text(reply)]
    return [each.member.as_row() for each in view.nodes]
