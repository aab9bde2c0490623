"""`/openapi.json`: what can be asked, for programs. A test compares it with the routes, and
`tools/openapi` the answers with it."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from redraft import __version__
from redraft.http.keys import KEYS_LISTED, MOST_LISTED, MOST_SECONDS, MOST_WRITES
from redraft.keyspace.scan_index import PLACES

Json = dict[str, Any]

_TEXT: Json = {"text/plain": {"schema": {"type": "string"}}}
_BYTES: Json = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
_OBJECT: Json = {"application/json": {"schema": {"type": "object"}}}
_ETAG: Json = {"ETag": {"description": "The value's SHA-1.", "schema": {"type": "string"}}}


def _answer(text: str, content: Json | None = None, headers: Json | None = None, links: Json | None = None) -> Json:
    parts = {"content": content, "headers": headers, "links": links}
    return {"description": text, **{name: part for name, part in parts.items() if part is not None}}


def _operation(
    summary: str, answers: Json, parameters: list[Json] | None = None, body: Json | None = None, *, empty: bool = False
) -> Json:
    """`empty`: whether there may be no body."""
    found: Json = {"summary": summary, "responses": {**answers, "default": {"$ref": "#/components/responses/problem"}}}
    if parameters:
        found["parameters"] = parameters
    if body is not None:
        found["requestBody"] = {"required": not empty, "content": body}
    return found


def _query(name: str, text: str, **schema: object) -> Json:
    return {"name": name, "in": "query", "description": text, "schema": schema}


def _header(name: str, text: str) -> Json:
    return {"name": name, "in": "header", "description": text, "schema": {"type": "string"}}


_KEY: Json = {
    "name": "key", "in": "path", "required": True, "schema": {"type": "string"},
    "description": "Any bytes, percent-encoded where need be.",
}  # fmt: skip
_IF_MATCH = _header("If-Match", "Only if the key has a value of this ETag; * is any.")
_OF_THE_KEY: Json = {
    f"{method} the key": {
        "operationRef": f"#/paths/~1kv~1{{key}}/{method}", "parameters": {"key": "$request.path.key"},
    }
    for method in ("get", "put", "delete")
}  # fmt: skip
"""What can be asked of a key that was written: for tests that go on from one answer to the next request."""
_REDIRECT = _query(
    "redirect", "1: if another node leads the key's shard, say where.", type="integer", minimum=0, maximum=1
)
_ELSEWHERE: Json = {"307": _answer("Ask there.", headers={"Location": {"schema": {"type": "string"}}})}
_UNMET: Json = {"412": {"$ref": "#/components/responses/problem"}}
_WRITE: Json = {
    "type": "object",
    "required": ["key"],
    "additionalProperties": False,
    "properties": {
        "key": {"type": "string", "description": "Percent-encoded, as in a path."},
        "value": {"type": "string", "description": "A text to set the key to."},
        "base64": {"type": "string", "format": "byte", "description": "Any bytes to set it to."},
        "delete": {"const": True, "description": "Delete the key."},
        "ttl": {"type": "number", "minimum": 0.001, "maximum": MOST_SECONDS, "description": "Seconds."},
    },
    "oneOf": [{"required": ["value"]}, {"required": ["base64"]}, {"required": ["delete"]}],
    "not": {"required": ["delete", "ttl"]},
}

_GET_KEY = _operation(
    "Get a string",
    {
        "200": _answer(
            "The value.",
            _BYTES,
            {
                **_ETAG,
                "Redraft-TTL": {"description": "Seconds to live.", "schema": {"type": "number"}},
            },
        ),
        "304": _answer("The value is the one that the client has."),
        **_ELSEWHERE,
    },
    [
        _query("stale", "1: take what this node has, which may be old.", type="integer", minimum=0, maximum=1),
        _header("If-None-Match", "ETag of the value that the client has."),
        _REDIRECT,
    ],
)
_DELETE_KEY = _operation(
    "Delete a key", {"204": _answer("It is gone."), **_ELSEWHERE, **_UNMET}, [_IF_MATCH, _REDIRECT]
)

PATHS: Json = {
    "/livez": {"get": _operation("Whether the node answers at all", {"200": _answer("It does.", _TEXT)})},
    "/readyz": {"get": _operation("Whether clients should come to this node", {"200": _answer("They should.", _TEXT)})},
    "/version": {"get": _operation("What runs here", {"200": _answer("The versions.", _OBJECT)})},
    "/status": {"get": _operation("The node, the members and the shards", {"200": _answer("How they are.", _OBJECT)})},
    "/metrics": {"get": _operation("Metrics for Prometheus", {"200": _answer("See docs/metrics.md.", {
        **_TEXT, "application/openmetrics-text": {"schema": {"type": "string"}},
    })})},
    "/openapi.json": {"get": _operation("This description", {"200": _answer("OpenAPI 3.1.", _OBJECT)})},
    "/kv": {"get": _operation(
        "List keys page by page, in no particular order",
        {"200": _answer("A page.", {"application/json": {"schema": {
            "type": "object",
            "required": ["keys", "next"],
            "properties": {
                "keys": {"type": "array", "items": {"type": "string"}, "description": "Percent-encoded."},
                "next": {"type": ["integer", "null"], "description": "Where the next page starts; null at the end."},
            },
        }}})},
        [
            _query("prefix", "How the keys begin, percent-encoded.", type="string"),
            _query("limit", "The most keys of a page.", type="integer", minimum=1, maximum=MOST_LISTED,
                   default=KEYS_LISTED),
            _query("start", "What the page before has called next.", type="integer", minimum=0, maximum=PLACES - 1),
        ],
    )},
    "/kv/batch": {"get": _GET_KEY, "delete": _DELETE_KEY, "put": _operation(
        "Several writes, in order, that are no transaction",
        {"200": _answer("How many were done, and which were not.", _OBJECT)},
        body={"application/json": {"schema": {"type": "array", "maxItems": MOST_WRITES, "items": _WRITE}}},
    )},
    "/kv/{key}": {
        "parameters": [_KEY],
        "get": _GET_KEY,
        "delete": _DELETE_KEY,
        "put": _operation(
            "Set a string",
            {
                "201": _answer("The key is new (nx).", headers=_ETAG, links=_OF_THE_KEY),
                "204": _answer("It is done.", headers=_ETAG, links=_OF_THE_KEY),
                **_ELSEWHERE,
                **_UNMET,
            },
            [
                _query("ttl", "Seconds to live; without it the key stays.", type="number", minimum=0.001,
                       maximum=MOST_SECONDS),
                _query("nx", "1: only if the key is absent.", type="integer", minimum=0, maximum=1),
                _IF_MATCH,
                _REDIRECT,
            ],
            _BYTES,
            empty=True,
        ),
    },
    "/members": {"post": _operation(
        "Have a node join that waits (await-cluster)", {"202": _answer("It joins by itself.")},
        body={"application/json": {"schema": {
            "type": "object", "required": ["address"], "additionalProperties": False,
            "properties": {"address": {"type": "string", "description": "HOST:PORT of its Redis port."}},
        }}},
    ), "get": _operation(
        "The members of the cluster",
        {"200": _answer("As the leader knows them.", {
            "application/json": {"schema": {"type": "array", "items": {"type": "object"}}},
        })},
    )},
    "/members/{node}": {"delete": _operation(
        "Take a node out of the cluster",
        {"204": _answer("It is of the cluster no more.")},
        [{"name": "node", "in": "path", "required": True, "schema": {"type": "integer", "minimum": 1}}],
    )},
}  # fmt: skip

DOCUMENT: Json = {
    "openapi": "3.1.0",
    "info": {"title": "redraft", "version": __version__, "description": "The HTTP port of a redraft node."},
    "security": [{}, {"basic": []}, {"bearer": []}],
    "paths": PATHS,
    "components": {
        "securitySchemes": {
            "basic": {"type": "http", "scheme": "basic", "description": "User default, with requirepass."},
            "bearer": {"type": "http", "scheme": "bearer", "description": "requirepass."},
        },
        "responses": {
            "problem": {
                "description": "Why not, in a sentence.",
                "content": {
                    "application/problem+json": {
                        "schema": {
                            "type": "object",
                            "required": ["type", "title", "status", "detail"],
                            "properties": {
                                "type": {"type": "string"},
                                "title": {"type": "string"},
                                "status": {"type": "integer"},
                                "detail": {"type": "string"},
                                "code": {"type": "string", "description": "The first word of the node's error."},
                            },
                        }
                    }
                },
            }
        },
    },
}


async def openapi(request: Request) -> Response:
    """Answer with the OpenAPI description."""
    return JSONResponse(DOCUMENT)
