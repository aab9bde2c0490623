"""`/members`: listing, adding and removing the nodes of the cluster.

A node comes to a cluster by itself, since it must show that it knows the secret: by `--join`, or when it waits
(`--await-cluster`) and is told here where to ask.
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

MOST_ADDRESS_BYTES = 4096


class Newcomer(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `POST /members`: the address of a node that waits for a cluster."""

    address: str


_decode = msgspec.json.Decoder(Newcomer).decode


class Members:
    """The cluster, as one node is asked for it."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def all(self, request: Request) -> Response:
        """Dispatch a request for `/members` by its method."""
        return await (self.add(request) if request.method == "POST" else self.list(request))

    async def list(self, request: Request) -> Response:
        """All members, as the leader knows them."""
        return JSONResponse(as_text(checked(await ask(self._node, b"REDRAFT", b"MEMBERS"))))

    async def add(self, request: Request) -> Response:
        """Have a node join that waits for a cluster. It joins by itself after the answer, and then appears among the
        members."""
        try:
            address = _decode(await read_body(request, MOST_ADDRESS_BYTES)).address
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Problem(400, f"the body names no address: {error}") from error
        if reason := await self._node.invite(address):
            raise Problem(409, reason)
        return Response(status_code=202)

    async def remove(self, request: Request) -> Response:
        """Take a node out of the cluster, whether it is there or not. It is done when this is answered."""
        number = request.path_params["node"]
        if not re.fullmatch("[1-9][0-9]{0,17}", number):
            raise Problem(404, "a node has a number")
        reply = await ask(self._node, b"REDRAFT", b"REMOVE", number.encode())
        if isinstance(reply, ErrorReply) and str(reply).startswith("ERR "):
            raise Problem(409, str(reply)[4:], "ERR")
        checked(reply)
        return Response(status_code=204)
