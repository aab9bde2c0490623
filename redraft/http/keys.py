"""`/kv`: strings by HTTP, for programs that have no Redis client. The keys are those of database 0.

A key stands in the path, percent-encoded where need be, and may be any bytes; a value is a body. An ETag is the value's
SHA-1. `If-Match` makes a write depend on it: a script compares and writes, so nothing comes in between, on whichever
node it is asked.

A list of keys goes on at a *place* (`keyspace.scan_index`), as SCAN does: the node remembers nothing in between, and a
key that is there all the time is listed, whatever else comes and goes.
"""

from __future__ import annotations

import hashlib
import math
import re
from typing import Any, Literal
from urllib.parse import quote_from_bytes, unquote_to_bytes

import msgspec
from msgspec import UNSET, UnsetType
from starlette.convertors import Convertor, register_url_convertor
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from redraft.http.bodies import read_body
from redraft.http.problems import Problem, checked
from redraft.http.view import NodeView, Words, ask
from redraft.keyspace.scan_index import FIRST_PLACE, PLACES, place_of
from redraft.resp.client import ErrorReply

PREFIX = b"/kv/"
BATCH = b"batch"
KEYS_LISTED, MOST_LISTED = 100, 1000
"""How many keys a list has if nobody says it, and at most."""
MOST_SCANS = 100
"""A page ends after this many calls of SCAN, even if it is not full."""
MOST_WRITES = 10_000
"""Writes of one batch."""
MOST_SECONDS = 1e9

SET_IF = rb"""local old = redis.call('GET', KEYS[1])
if not old or not string.find(ARGV[1], '"' .. redis.sha1hex(old) .. '"', 1, true) then return 0 end
redis.call('SET', KEYS[1], unpack(ARGV, 2))
return 1"""
DELETE_IF = rb"""local old = redis.call('GET', KEYS[1])
if not old or not string.find(ARGV[1], '"' .. redis.sha1hex(old) .. '"', 1, true) then return 0 end
return redis.call('DEL', KEYS[1])"""


class AnyKey(Convertor[str]):
    """A key in a route's path: Starlette's own convertors take no line feed."""

    regex = "(?s:.*)"

    def convert(self, value: str) -> str:
        """Return the path's text unchanged."""
        return value

    def to_string(self, value: str) -> str:
        """Return the key unchanged."""
        return value


register_url_convertor("key", AnyKey())


class Write(msgspec.Struct, forbid_unknown_fields=True):
    """One write of a batch: a text, or any bytes in base64, or a deletion."""

    key: str
    """Percent-encoded, as in a path."""
    value: str | UnsetType = UNSET
    base64: bytes | UnsetType = UNSET
    delete: Literal[True] | UnsetType = UNSET
    ttl: float | UnsetType = UNSET


_decode_writes = msgspec.json.Decoder(list[Write]).decode


class Keys:
    """The keys of one node."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    async def one(self, request: Request) -> Response:
        """Dispatch a request for one key by its method. `PUT /kv/batch` is a batch of writes instead."""
        answers = {"PUT": self._put, "DELETE": self._delete}
        key = _key(request)
        if request.method == "PUT" and key == BATCH:
            return await self._batch(request)
        if _flag(request, "redirect") and (host := self._node.leading_host(key)):
            return Response(status_code=307, headers={"location": _at(host, request)})
        return await answers.get(request.method, self._get)(request)

    async def _get(self, request: Request) -> Response:
        """A value; with `stale=1` as this node has it, which may be old."""
        key, stale, most_bytes = _key(request), _flag(request, "stale"), self._node.most_body_bytes
        (size,) = await self._read((b"STRLEN", key), stale=stale)
        if size > most_bytes:
            raise Problem(422, f"the value has {size} bytes, and by HTTP it may have {most_bytes}; ask the Redis port")
        value, ttl_ms = await self._read((b"GET", key), (b"PTTL", key), stale=stale)
        if value is None:
            raise _absent()
        headers = {"etag": _etag(value)}
        if ttl_ms >= 0:
            headers["redraft-ttl"] = f"{ttl_ms / 1000:.3f}"
        if _names(request.headers.get("if-none-match"), headers["etag"]):
            return Response(status_code=304, headers=headers)
        return Response(value, headers=headers, media_type="application/octet-stream")

    async def _read(self, *commands: Words, stale: bool) -> list[Any]:
        """The replies of reads; `stale`: whatever this node has will do. Raises Problem."""
        if stale:
            commands = ((b"READONLY",), *commands, (b"READWRITE",))
        replies = list(map(checked, await self._node.ask(*commands)))
        return replies[1:-1] if stale else replies

    async def _put(self, request: Request) -> Response:
        """Set a value: `ttl=SECONDS`, `nx=1` if the key is absent only, `If-Match` if its value is that one only."""
        key, match = _key(request), request.headers.get("if-match")
        options = _expiry(request.query_params.get("ttl"))
        is_new = _flag(request, "nx") or request.headers.get("if-none-match") == "*"
        if is_new and match is not None:
            raise Problem(412, "a key cannot be absent and have a value")
        value = await read_body(request, self._node.most_body_bytes)
        if match is None or match.strip() == "*":
            only = (b"NX",) if is_new else (b"XX",) if match else ()
            is_done = checked(await ask(self._node, b"SET", key, value, *only, *options)) is not None
        else:
            words = (b"EVAL", SET_IF, b"1", key, match.encode("latin-1"), value, *options)
            is_done = bool(checked(await ask(self._node, *words)))
        if not is_done:
            raise Problem(412, "the key is there already" if is_new else "the key has another value, or is absent")
        return Response(status_code=201 if is_new else 204, headers={"etag": _etag(value)})

    async def _delete(self, request: Request) -> Response:
        """Delete a key of whatever type; with `If-Match` if its value is that one only."""
        key, match = _key(request), request.headers.get("if-match")
        if match is None or match.strip() == "*":
            if not checked(await ask(self._node, b"DEL", key)):
                raise _absent()
        elif not checked(await ask(self._node, b"EVAL", DELETE_IF, b"1", key, match.encode("latin-1"))):
            raise Problem(412, "the key has another value, or is absent")
        return Response(status_code=204)

    async def listed(self, request: Request) -> Response:
        """Keys, of whatever type, that begin with `prefix`: up to `limit`, from `start` on, which is what an earlier
        answer has called `next`."""
        limit = number_of(request, "limit", KEYS_LISTED, 1, MOST_LISTED)
        start = number_of(request, "start", 0, 0, PLACES - 1)
        keys, following = await self.page(raw_query(request, b"prefix"), start, limit)
        return JSONResponse({"keys": [quote_from_bytes(key, safe="") for key in keys], "next": following})

    async def page(self, prefix: bytes, place: int, limit: int) -> tuple[list[bytes], int | None]:
        """Keys that begin with `prefix`, and the place where the next page starts, if there is one. Raises Problem."""
        pattern = re.sub(rb"([\\*?\[\]])", rb"\\\1", prefix) + b"*"
        found: list[bytes] = []
        for _ in range(MOST_SCANS):
            words = (b"SCAN", b"%d" % max(place, FIRST_PLACE), b"MATCH", pattern, b"COUNT", b"%d" % limit)
            cursor, keys = checked(await ask(self._node, *words))
            found += keys
            place = int(cursor)
            if not place or len(found) >= limit:
                break
        found = sorted({*found}, key=place_of)
        if len(found) > limit:
            # Keys of one place are listed together.
            place = place_of(found[limit - 1]) + 1
            found = [key for key in found if place_of(key) < place]
        return found, place % PLACES or None

    async def _batch(self, request: Request) -> Response:
        """Several writes, in order. They are no transaction: others may see some of them, and one may fail."""
        try:
            writes = _decode_writes(await read_body(request, self._node.most_body_bytes))
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Problem(400, f"the body is no batch: {error}") from error
        if len(writes) > MOST_WRITES:
            raise Problem(422, f"a batch may have {MOST_WRITES} writes")
        commands = [_command(each) for each in writes]
        replies = await self._node.ask(*commands) if commands else []
        failed = [(place, str(reply)) for place, reply in enumerate(replies) if isinstance(reply, ErrorReply)]
        return JSONResponse(
            {"done": len(replies) - len(failed), "failed": [{"write": place, "error": text} for place, text in failed]}
        )


def _key(request: Request) -> bytes:
    """The key that a path names: not what Starlette makes of it, which must be text."""
    return unquote_to_bytes(request.scope["raw_path"])[len(PREFIX) :]


def _at(host: str, request: Request) -> str:
    """The address of a request at another node, which has the same port for HTTP."""
    scope, port = request.scope, f":{request.url.port}" if request.url.port else ""
    where = f"{request.url.scheme}://{f'[{host}]' if ':' in host else host}{port}"
    return f"{where}{scope['raw_path'].decode('latin-1')}?{scope['query_string'].decode('latin-1')}"


def raw_query(request: Request, wanted: bytes) -> bytes:
    """A value of the query as bytes, which need not be text."""
    for pair in request.scope["query_string"].split(b"&"):
        name, _, value = pair.partition(b"=")
        if name == wanted:
            return unquote_to_bytes(value.replace(b"+", b" "))
    return b""


def _flag(request: Request, name: str) -> bool:
    """A query's `name=1`. Raises Problem."""
    return bool(number_of(request, name, 0, 0, 1))


def number_of(request: Request, name: str, default: int, least: int, most: int) -> int:
    """A number of the query. Raises Problem."""
    word = request.query_params.get(name, str(default))
    if not re.fullmatch(r"[0-9]{1,19}", word) or not least <= int(word) <= most:
        raise Problem(400, f"{name} is a whole number from {least} to {most}")
    return int(word)


def _expiry(word: str | float | None) -> Words:
    """The options of SET for a time to live in seconds. Raises Problem."""
    if word is None:
        return ()
    try:
        seconds = float(word)
    except ValueError:
        seconds = math.nan
    if not 0.001 <= seconds <= MOST_SECONDS:
        raise Problem(400, f"ttl is in seconds, from 0.001 to {MOST_SECONDS:.0f}")
    return b"PX", b"%d" % round(seconds * 1000)


def _command(write: Write) -> Words:
    """The command of a batch's write. Raises Problem."""
    key, text, value = unquote_to_bytes(write.key), write.value, write.base64
    if [text, value, write.delete].count(UNSET) != 2 or UNSET not in (write.delete, write.ttl):
        raise Problem(400, "a write has either a value or base64, and maybe a ttl, or it has delete")
    if text is not UNSET:
        value = text.encode()
    if value is UNSET:
        return b"DEL", key
    return b"SET", key, value, *_expiry(None if write.ttl is UNSET else write.ttl)


def _etag(value: bytes) -> str:
    return f'"{hashlib.sha1(value, usedforsecurity=False).hexdigest()}"'


def _names(header: str | None, etag: str) -> bool:
    """Whether an If-None-Match names a value."""
    return header is not None and (header.strip() == "*" or etag in header)


def _absent() -> Problem:
    return Problem(404, "there is no such key")
