"""`/members`: list, add and remove cluster members.

A new node always initiates its own join, because it must prove that it knows the cluster secret. It gets a member's
address from `--join` or, if started with `--await-cluster`, from an invitation sent here.
"""

from __future__ import annotations

import re

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from redraft.http.bodies import read_body
from redraft.http.problems import Problem, checked
from redraft.http.view import NodeView, as_text, ask
from redraft.resp.client import ErrorReply

MAX_ADDRESS_BYTES = 4096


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
        """Return the leader's view of the members."""
        return JSONResponse(as_text(checked(await ask(self._node, b"REDRAFT", b"MEMBERS"))))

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
        if not re.fullmatch("[1-9][0-9]{0,17}", number):
            raise Problem(404, "the node ID must be a positive integer")
        reply = await ask(self._node, b"REDRAFT", b"REMOVE", number.encode())
        if isinstance(reply, ErrorReply) and str(reply).startswith("ERR "):
            raise Problem(409, str(reply)[4:], "ERR")
        checked(reply)
        return Response(status_code=204)
