"""Request body limits. Bodies are drained before responding, since a client that is still sending would miss the
response."""

from __future__ import annotations

from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from redraft.http.problems import Problem

MAX_DRAIN_BYTES = 64 << 20
"""How much of an unwanted body is drained; a client that sends more is disconnected."""


async def read_body(request: Request, max_bytes: int) -> bytes:
    """Read the entire request body. Raises Problem if it exceeds the limit."""
    pieces, size = [], _length(request.headers)
    if size <= max_bytes:
        size = 0
        async for piece in request.stream():
            size += len(piece)
            if size > max_bytes:
                break
            pieces.append(piece)
    if size > max_bytes:
        raise Problem(413, f"the request body exceeds {max_bytes} bytes; use the Redis port for larger values")
    return b"".join(pieces)


class DrainMiddleware:
    """Middleware that drains the body of a request which the application answers without reading it."""

    def __init__(self, inner: ASGIApp) -> None:
        self._inner = inner

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle an ASGI request, draining its body before the response starts."""
        left = MAX_DRAIN_BYTES if _length(Headers(scope=scope)) <= MAX_DRAIN_BYTES else 0
        is_receiving = False  # True while a streaming response awaits `receive` to notice a disconnect

        async def take() -> Message:
            nonlocal left, is_receiving
            is_receiving = True
            message = await receive()
            is_receiving = False
            left = left - len(message.get("body", b"")) if message.get("more_body") else 0
            return message

        async def answer(message: Message) -> None:
            while left > 0 and not is_receiving:
                await take()
            await send(message)

        await self._inner(scope, take, answer)


def _length(headers: Headers) -> int:
    """The request's Content-Length; 0 if it has none."""
    length = headers.get("content-length", "")
    return int(length) if length.isdecimal() else 0
