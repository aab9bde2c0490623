"""`/cluster`, the view of all shards and nodes, and `/shards/{shard}/leader`, which transfers leadership."""

from __future__ import annotations

import re
from typing import Annotated

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from redraft.http.bodies import read_body
from redraft.http.members import ID_PATTERN, change_cluster
from redraft.http.problems import Problem, checked
from redraft.http.view import NodeView, ask

MAX_BODY_BYTES = 4096


class TransferRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The body of `PUT /shards/{shard}/leader`: the id of the new leader."""

    node: Annotated[int, msgspec.Meta(ge=1)]


class Shards:
    """Request handlers for the cluster's shards."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def cluster(self, request: Request) -> Response:
        """Return the cluster view, also during an outage."""
        return Response(checked(await ask(self._node, b"REDRAFT", b"OVERVIEW")), media_type="application/json")

    async def transfer(self, request: Request) -> Response:
        """Transfer a shard's leadership. Responds once the node leads."""
        shard = request.path_params["shard"]
        if not re.fullmatch(ID_PATTERN, shard):
            raise Problem(404, "the shard ID must be a positive integer")
        try:
            target = msgspec.json.decode(await read_body(request, MAX_BODY_BYTES), type=TransferRequest).node
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Problem(400, f"expected a JSON body with a node ID: {error}") from error
        return await change_cluster(self._node, b"TRANSFER-SHARD", shard.encode(), b"%d" % target)
