"""Reads the parameters of query strings and forms."""

from __future__ import annotations

import math
import re
from urllib.parse import parse_qsl, unquote_to_bytes

from starlette.requests import Request

from redraft.http.bodies import read_body
from redraft.http.problems import Problem

MAX_TTL_SECONDS = 1e9


def maybe_raw_query(request: Request, wanted: bytes) -> bytes | None:
    """Return a query parameter as raw bytes, or None if it is missing."""
    for pair in request.scope["query_string"].split(b"&"):
        name, _, value = pair.partition(b"=")
        if name == wanted:
            return unquote_to_bytes(value.replace(b"+", b" "))
    return None


def raw_query(request: Request, wanted: bytes) -> bytes:
    """Return a query parameter as raw bytes, or empty if it is missing."""
    return maybe_raw_query(request, wanted) or b""


def int_query(request: Request, name: str, default: int, minimum: int, maximum: int) -> int:
    """Parse an integer query parameter and check its range. Raises Problem."""
    word = request.query_params.get(name, str(default))
    if not re.fullmatch(r"[0-9]{1,19}", word) or not minimum <= int(word) <= maximum:
        raise Problem(400, f"{name} must be an integer from {minimum} to {maximum}")
    return int(word)


def parse_ttl_ms(word: str | float, min_seconds: float) -> int:
    """Convert a TTL in seconds to milliseconds, and check its range. Raises Problem."""
    try:
        seconds = float(word)
    except ValueError:
        seconds = math.nan
    if not min_seconds <= seconds <= MAX_TTL_SECONDS:
        raise Problem(400, f"ttl must be from {min_seconds} to {MAX_TTL_SECONDS:.0f} seconds")
    return round(seconds * 1000)


async def read_form(request: Request, max_bytes: int) -> dict[str, str]:
    """Return the fields of a submitted form. Raises Problem."""
    body = await read_body(request, max_bytes)
    return dict(parse_qsl(body.decode(errors="replace"), keep_blank_values=True))
