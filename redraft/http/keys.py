"""`/kv`: string keys of database 0 over HTTP, for programs without a Redis client.

The path holds the percent-encoded, binary-safe key and the body holds the value. The ETag is the value's SHA-1. A write
with `If-Match` runs as a script, so the compare-and-set is atomic through any node.
"""

from __future__ import annotations

import hashlib
from typing import Any, Literal
from urllib.parse import quote_from_bytes, unquote_to_bytes

import msgspec
from msgspec import UNSET, UnsetType
from starlette.convertors import Convertor, register_url_convertor
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from redraft.http.bodies import read_body
from redraft.http.parameters import int_query, parse_ttl_ms, raw_query
from redraft.http.problems import Problem, checked
from redraft.http.scanning import prefix_pattern, scan_page
from redraft.http.view import Argv, NodeView, ask
from redraft.keyspace.scan_index import POSITIONS
from redraft.resp.client import ErrorReply

PREFIX = b"/kv/"
BATCH = b"batch"
DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE = 100, 1000
"""Default and maximum number of keys per page."""
MAX_WRITES = 10_000
"""Maximum number of writes per batch."""

SET_IF = rb"""local old = redis.call('GET', KEYS[1])
if not old or not string.find(ARGV[1], '"' .. redis.sha1hex(old) .. '"', 1, true) then return 0 end
redis.call('SET', KEYS[1], unpack(ARGV, 2))
return 1"""
DELETE_IF = rb"""local old = redis.call('GET', KEYS[1])
if not old or not string.find(ARGV[1], '"' .. redis.sha1hex(old) .. '"', 1, true) then return 0 end
return redis.call('DEL', KEYS[1])"""


class AnyKey(Convertor[str]):
    """Path convertor for keys. Starlette's built-in convertors do not match line feeds."""

    regex = "(?s:.*)"

    def convert(self, value: str) -> str:
        """Return the path's text unchanged."""
        return value

    def to_string(self, value: str) -> str:
        """Return the key unchanged."""
        return value


register_url_convertor("key", AnyKey())


class Write(msgspec.Struct, forbid_unknown_fields=True):
    """One write in a batch: a text value, a base64 value, or a deletion."""

    key: str
    """The key, percent-encoded."""
    value: str | UnsetType = UNSET
    base64: bytes | UnsetType = UNSET
    delete: Literal[True] | UnsetType = UNSET
    ttl: float | UnsetType = UNSET


_decode_writes = msgspec.json.Decoder(list[Write]).decode


class Keys:
    """Request handlers for `/kv`."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def handle_key(self, request: Request) -> Response:
        """Dispatch a request for one key by its method. `PUT /kv/batch` is a batch of writes instead."""
        answers = {"PUT": self._put, "DELETE": self._delete}
        key = _key(request)
        if request.method == "PUT" and key == BATCH:
            return await self._batch(request)
        if _flag(request, "redirect") and (host := self._node.leader_host(key)):
            return Response(status_code=307, headers={"location": _url_on_host(host, request)})
        return await answers.get(request.method, self._get)(request)

    async def _get(self, request: Request) -> Response:
        """Return a value. `stale=1` reads the local replica, which may lag."""
        key, stale = _key(request), _flag(request, "stale")
        self._node.require((b"GET", key))
        if self._node.permits((b"STRLEN", key)):  # avoids copying a value that is too large
            self._check_size(*await self._read((b"STRLEN", key), stale=stale))
        value, *ttl_ms = await self._read((b"GET", key), *filter(self._node.permits, [(b"PTTL", key)]), stale=stale)
        if value is None:
            raise _not_found()
        self._check_size(len(value))
        headers = {"etag": _etag(value)}
        if ttl_ms and ttl_ms[0] >= 0:
            headers["redraft-ttl"] = f"{ttl_ms[0] / 1000:.3f}"
        if _matches_etag(request.headers.get("if-none-match"), headers["etag"]):
            return Response(status_code=304, headers=headers)
        return Response(value, headers=headers, media_type="application/octet-stream")

    def _check_size(self, size: int) -> None:
        if size > (max_bytes := self._node.max_body_bytes):
            raise Problem(422, f"the value has {size} bytes, over the HTTP limit of {max_bytes}; use the Redis port")

    async def _read(self, *commands: Argv, stale: bool) -> list[Any]:
        """Execute reads and return their replies. `stale` allows stale reads. Raises Problem."""
        if stale:
            commands = ((b"READONLY",), *commands, (b"READWRITE",))
        replies = list(map(checked, await self._node.ask(*commands)))
        return replies[1:-1] if stale else replies

    async def _put(self, request: Request) -> Response:
        """Set a value, with optional `ttl=SECONDS` and the condition `nx=1` or `If-Match`."""
        key, match = _key(request), request.headers.get("if-match")
        options = _expiry(request.query_params.get("ttl"))
        is_new = _flag(request, "nx") or request.headers.get("if-none-match") == "*"
        if is_new and match is not None:
            raise Problem(412, "If-Match cannot be combined with nx=1 or If-None-Match: *")
        value = await read_body(request, self._node.max_body_bytes)
        if match is None or match.strip() == "*":
            only = (b"NX",) if is_new else (b"XX",) if match else ()
            is_done = checked(await ask(self._node, b"SET", key, value, *only, *options)) is not None
        else:
            self._node.require((b"GET", key), (b"SET", key, value))
            words = (b"EVAL", SET_IF, b"1", key, match.encode("latin-1"), value, *options)
            is_done = bool(checked(await ask(self._node, *words)))
        if not is_done:
            raise Problem(
                412, "the key already exists" if is_new else ("the key is missing or its ETag does not match")
            )
        return Response(status_code=201 if is_new else 204, headers={"etag": _etag(value)})

    async def _delete(self, request: Request) -> Response:
        """Delete a key of any type. With `If-Match`, delete it only if the ETag matches."""
        key, match = _key(request), request.headers.get("if-match")
        if match is None or match.strip() == "*":
            if not checked(await ask(self._node, b"DEL", key)):
                raise _not_found()
        else:
            self._node.require((b"GET", key), (b"DEL", key))
            if not checked(await ask(self._node, b"EVAL", DELETE_IF, b"1", key, match.encode("latin-1"))):
                raise Problem(412, "the key is missing or its ETag does not match")
        return Response(status_code=204)

    async def list_keys(self, request: Request) -> Response:
        """List up to `limit` keys of any type that start with `prefix`. `start` is the previous page's `next`."""
        limit = int_query(request, "limit", DEFAULT_PAGE_SIZE, 1, MAX_PAGE_SIZE)
        start = int_query(request, "start", 0, 0, POSITIONS - 1)
        keys, next_cursor = await scan_page(self._node, prefix_pattern(raw_query(request, b"prefix")), start, limit)
        return JSONResponse({"keys": [quote_from_bytes(key, safe="") for key in keys], "next": next_cursor})

    async def _batch(self, request: Request) -> Response:
        """Execute writes in order. The batch is neither atomic nor isolated, and each write may fail separately."""
        try:
            writes = _decode_writes(await read_body(request, self._node.max_body_bytes))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Problem(400, f"invalid batch: {error}") from error
        if len(writes) > MAX_WRITES:
            raise Problem(422, f"a batch is limited to {MAX_WRITES} writes")
        commands = [_command(each) for each in writes]
        replies = await self._node.ask(*commands) if commands else []
        failed = [(position, str(reply)) for position, reply in enumerate(replies) if isinstance(reply, ErrorReply)]
        return JSONResponse(
            {
                "done": len(replies) - len(failed),
                "failed": [{"write": position, "error": text} for position, text in failed],
            }
        )


def _key(request: Request) -> bytes:
    """Extract the key from the raw path, because Starlette's decoded path is not binary-safe."""
    return unquote_to_bytes(request.scope["raw_path"])[len(PREFIX) :]


def _url_on_host(host: str, request: Request) -> str:
    """Return the request's URL on another host, assuming the same HTTP port."""
    scope, port = request.scope, f":{request.url.port}" if request.url.port else ""
    where = f"{request.url.scheme}://{f'[{host}]' if ':' in host else host}{port}"
    return f"{where}{scope['raw_path'].decode('latin-1')}?{scope['query_string'].decode('latin-1')}"


def _flag(request: Request, name: str) -> bool:
    """Parse a query parameter that is 0 or 1. Raises Problem."""
    return bool(int_query(request, name, 0, 0, 1))


def _expiry(word: str | float | None) -> Argv:
    """Convert a TTL in seconds to SET arguments. Raises Problem."""
    return () if word is None else (b"PX", b"%d" % parse_ttl_ms(word, 0.001))


def _command(write: Write) -> Argv:
    """Convert a batch entry to a SET or DEL command. Raises Problem."""
    key, text, value = unquote_to_bytes(write.key), write.value, write.base64
    if [text, value, write.delete].count(UNSET) != 2 or UNSET not in (write.delete, write.ttl):
        raise Problem(400, "each write needs exactly one of value, base64 and delete; ttl cannot be used with delete")
    if text is not UNSET:
        value = text.encode()
    if value is UNSET:
        return b"DEL", key
    return b"SET", key, value, *_expiry(None if write.ttl is UNSET else write.ttl)


def _etag(value: bytes) -> str:
    return f'"{hashlib.sha1(value, usedforsecurity=False).hexdigest()}"'


def _matches_etag(header: str | None, etag: str) -> bool:
    """Whether an If-None-Match header matches `etag`."""
    return header is not None and (header.strip() == "*" or etag in header)


def _not_found() -> Problem:
    return Problem(404, "no such key")
