"""`/openapi.json`: the API description. A test checks it against the routes, and `tools/openapi` checks responses
against it."""

from __future__ import annotations

from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from redraft import __version__
from redraft.http.gate import PUBLIC_PATHS
from redraft.http.keys import DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE, MAX_WRITES
from redraft.http.parameters import MAX_TTL_SECONDS
from redraft.keyspace.scan_index import POSITIONS

Json = dict[str, Any]

_TEXT: Json = {"text/plain": {"schema": {"type": "string"}}}
_BYTES: Json = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
_OBJECT: Json = {"application/json": {"schema": {"type": "object"}}}
_PROBLEM: Json = {"$ref": "#/components/responses/problem"}
_ETAG: Json = {"ETag": {"description": "The value's SHA-1.", "schema": {"type": "string"}}}


def _response(text: str, content: Json | None = None, headers: Json | None = None, links: Json | None = None) -> Json:
    parts = {"content": content, "headers": headers, "links": links}
    return {"description": text, **{name: part for name, part in parts.items() if part is not None}}


def _operation(
    summary: str, answers: Json, parameters: list[Json] | None = None, body: Json | None = None, *, empty: bool = False
) -> Json:
    """Build an OpenAPI operation. `empty` makes the request body optional."""
    found: Json = {"summary": summary, "responses": {**answers, "default": _PROBLEM}}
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
    "description": "The key, percent-encoded. It may contain any bytes.",
}  # fmt: skip
_IF_MATCH = _header("If-Match", "Proceed only if the value has this ETag; * matches any value.")
_KEY_LINKS: Json = {
    f"{method} the key": {
        "operationRef": f"#/paths/~1kv~1{{key}}/{method}", "parameters": {"key": "$request.path.key"},
    }
    for method in ("get", "put", "delete")
}  # fmt: skip
"""OpenAPI links to the operations on a written key, for stateful API tests."""
_REDIRECT = _query(
    "redirect",
    "1: redirect to the leader of the key's shard, if it is another node.",
    type="integer",
    minimum=0,
    maximum=1,
)
_REDIRECT_RESPONSE: Json = {
    "307": _response("Redirect to the shard leader.", headers={"Location": {"schema": {"type": "string"}}})
}
_PRECONDITION_FAILED: Json = {"412": _PROBLEM}
_WRITE: Json = {
    "type": "object",
    "required": ["key"],
    "additionalProperties": False,
    "properties": {
        "key": {"type": "string", "description": "The key, percent-encoded."},
        "value": {"type": "string", "description": "The value, as text."},
        "base64": {"type": "string", "format": "byte", "description": "The value, base64-encoded."},
        "delete": {"const": True, "description": "Delete the key."},
        "ttl": {"type": "number", "minimum": 0.001, "maximum": MAX_TTL_SECONDS, "description": "Seconds."},
    },
    "oneOf": [{"required": ["value"]}, {"required": ["base64"]}, {"required": ["delete"]}],
    "not": {"required": ["delete", "ttl"]},
}

_GET_KEY = _operation(
    "Get a string",
    {
        "200": _response(
            "The value.",
            _BYTES,
            {
                **_ETAG,
                "Redraft-TTL": {"description": "Remaining TTL in seconds.", "schema": {"type": "number"}},
            },
        ),
        "304": _response("Not modified."),
        **_REDIRECT_RESPONSE,
    },
    [
        _query("stale", "1: allow a stale read from the local replica.", type="integer", minimum=0, maximum=1),
        _header("If-None-Match", "ETag of the client's cached value."),
        _REDIRECT,
    ],
)
_DELETE_KEY = _operation(
    "Delete a key",
    {"204": _response("The key was deleted."), **_REDIRECT_RESPONSE, **_PRECONDITION_FAILED},
    [_IF_MATCH, _REDIRECT],
)

PATHS: Json = {
    "/livez": {"get": _operation("Liveness probe", {"200": _response("The node is running.", _TEXT)})},
    "/readyz": {"get": _operation("Readiness probe", {"200": _response(
        "The node is ready for clients.", _TEXT)}, [_query(
            "shards", "any: stay ready while only some shards lack a leader.", type="string", enum=["all", "any"])])},
    "/version": {"get": _operation(
        "Get version information", {"200": _response("redraft and Python versions.", _OBJECT)})},
    "/status": {"get": _operation("Get node, member and shard status", {"200": _response(
        "The current status.", _OBJECT)})},
    "/metrics": {"get": _operation("Metrics for Prometheus", {"200": _response("See docs/reference/metrics.md.", {
        **_TEXT, "application/openmetrics-text": {"schema": {"type": "string"}},
    })})},
    "/openapi.json": {"get": _operation("Get this API description", {"200": _response("OpenAPI 3.1.", _OBJECT)})},
    "/kv": {"get": _operation(
        "List keys page by page, in no particular order",
        {"200": _response("A page.", {"application/json": {"schema": {
            "type": "object",
            "required": ["keys", "next"],
            "properties": {
                "keys": {"type": "array", "items": {"type": "string"}, "description": "Percent-encoded."},
                "next": {"type": ["integer", "null"], "description": "Cursor of the next page; null at the end."},
            },
        }}})},
        [
            _query("prefix", "Key prefix, percent-encoded.", type="string"),
            _query("limit", "Maximum keys per page.", type="integer", minimum=1, maximum=MAX_PAGE_SIZE,
                   default=DEFAULT_PAGE_SIZE),
            _query("start", "The previous page's next cursor.", type="integer", minimum=0, maximum=POSITIONS - 1),
        ],
    )},
    "/kv/batch": {"get": _GET_KEY, "delete": _DELETE_KEY, "put": _operation(
        "Execute several writes in order, not atomically",
        {"200": _response("The number of successful writes, and the failures.", _OBJECT)},
        body={"application/json": {"schema": {"type": "array", "maxItems": MAX_WRITES, "items": _WRITE}}},
    )},
    "/kv/{key}": {
        "parameters": [_KEY],
        "get": _GET_KEY,
        "delete": _DELETE_KEY,
        "put": _operation(
            "Set a string",
            {
                "201": _response("The key was created (nx).", headers=_ETAG, links=_KEY_LINKS),
                "204": _response("The value was set.", headers=_ETAG, links=_KEY_LINKS),
                **_REDIRECT_RESPONSE,
                **_PRECONDITION_FAILED,
            },
            [
                _query("ttl", "TTL in seconds; by default the key does not expire.", type="number", minimum=0.001,
                       maximum=MAX_TTL_SECONDS),
                _query("nx", "1: only if the key is absent.", type="integer", minimum=0, maximum=1),
                _IF_MATCH,
                _REDIRECT,
            ],
            _BYTES,
            empty=True,
        ),
    },
    "/members": {"post": _operation(
        "Invite a node started with await-cluster", {"202": _response("The node joins asynchronously.")},
        body={"application/json": {"schema": {
            "type": "object", "required": ["address"], "additionalProperties": False,
            "properties": {"address": {"type": "string", "description": "HOST:PORT of its Redis port."}},
        }}},
    ), "get": _operation(
        "List cluster members",
        {"200": _response("The leader's view of the members.", {
            "application/json": {"schema": {"type": "array", "items": {"type": "object"}}},
        })},
    )},
    "/cluster": {"get": _operation(
        "Get the state of all shards and nodes", {"200": _response("The cluster view, also in an outage.", _OBJECT)},
    )},
    "/shards/{shard}/leader": {"put": _operation(
        "Transfer a shard's leadership",
        {"204": _response("The node leads the shard.")},
        [{"name": "shard", "in": "path", "required": True, "schema": {"type": "integer", "minimum": 1}}],
        {"application/json": {"schema": {
            "type": "object", "required": ["node"], "additionalProperties": False,
            "properties": {"node": {"type": "integer", "minimum": 1, "description": "The new leader."}},
        }}},
    )},
    "/members/{node}": {"delete": _operation(
        "Remove a cluster member",
        {"204": _response("The node was removed.")},
        [{"name": "node", "in": "path", "required": True, "schema": {"type": "integer", "minimum": 1}}],
    )},
}  # fmt: skip

RIGHTS = {
    ("get", "/status"): ["redraft|status", "redraft|shards", "redraft|overview"],
    ("get", "/cluster"): ["redraft|overview"],
    ("put", "/shards/{shard}/leader"): ["redraft|transfer-shard"],
    ("get", "/metrics"): ["info"],
    ("get", "/kv"): ["scan"],
    ("get", "/kv/{key}"): ["get"],
    ("put", "/kv/{key}"): ["set"],
    ("delete", "/kv/{key}"): ["del"],
    ("get", "/kv/batch"): ["get"],
    ("delete", "/kv/batch"): ["del"],
    ("get", "/members"): ["redraft|overview"],
    ("post", "/members"): ["redraft|invite"],
    ("delete", "/members/{node}"): ["redraft|remove"],
}
"""The commands that a user needs for each operation. Options may need more, and a batch is checked write by write."""
_DENIALS: Json = {
    "401": {**_PROBLEM, "description": "The credentials are missing or invalid."},
    "403": {**_PROBLEM, "description": "The user lacks a right (NOPERM), or the client or its origin is not accepted."},
}


def _with_access(method: str, path: str, operation: Json) -> Json:
    if path in PUBLIC_PATHS:
        return {**operation, "security": []}
    rights = RIGHTS.get((method, path), [])
    return {**operation, "responses": {**operation["responses"], **_DENIALS}, "x-acl-commands": rights}


DOCUMENT: Json = {
    "openapi": "3.1.0",
    "info": {"title": "redraft", "version": __version__, "description": "The HTTP port of a redraft node."},
    "security": [{}, {"basic": []}, {"bearer": []}],
    "paths": {
        path: {name: part if name == "parameters" else _with_access(name, path, part) for name, part in item.items()}
        for path, item in PATHS.items()
    },
    "components": {
        "securitySchemes": {
            "basic": {"type": "http", "scheme": "basic", "description": "The name and a password of an ACL user."},
            "bearer": {"type": "http", "scheme": "bearer", "description": "A password of the user default."},
        },
        "responses": {
            "problem": {
                "description": "Error details (RFC 9457).",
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
                                "code": {"type": "string", "description": "The Redis error prefix."},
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
