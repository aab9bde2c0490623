"""HTTP error responses in `application/problem+json` format (RFC 9457).

A command's error reply is mapped to an HTTP status by its prefix.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response

from redraft.http.view import UnavailableError
from redraft.resp.client import ErrorReply

RETRY_SECONDS = 1
"""The Retry-After value of 503 responses."""

STATUS_BY_PREFIX = {
    "WRONGTYPE": 409,
    "BUSY": 503,
    "CLUSTERDOWN": 503,
    "LOADING": 503,
    "MASTERDOWN": 503,
    "MISCONF": 503,
    "TRYAGAIN": 503,
    "MOVED": 421,
    "UNKNOWN": 504,
    "OOM": 507,
}
"""HTTP status by error prefix; 400 for all others. UNKNOWN means that a write may or may not have been applied."""


class Problem(Exception):
    """Aborts a request with an HTTP status and a message."""

    def __init__(self, status: int, detail: str, code: str = "", headers: Mapping[str, str] | None = None) -> None:
        super().__init__(detail)
        self.status = status
        self.detail = detail
        self.code = code
        """The Redis error prefix, if the problem came from an error reply."""
        self.headers = dict(headers or {})

    def response(self) -> Response:
        """Build the HTTP response."""
        phrase = HTTPStatus(self.status).phrase
        body: dict[str, Any] = {"type": "about:blank", "title": phrase, "status": self.status, "detail": self.detail}
        if self.code:
            body["code"] = self.code
        headers = {"retry-after": str(RETRY_SECONDS)} if self.status == 503 else {}
        return JSONResponse(body, self.status, {**headers, **self.headers}, media_type="application/problem+json")


def checked(reply: Any) -> Any:
    """Return the reply, or raise Problem if it is an error."""
    if isinstance(reply, ErrorReply):
        code, _, rest = str(reply).partition(" ")
        raise Problem(STATUS_BY_PREFIX.get(code, 400), rest or code, code)
    return reply


async def _on_problem(request: Request, error: Exception) -> Response:
    assert isinstance(error, Problem)
    return error.response()


async def _on_unavailable(request: Request, error: Exception) -> Response:
    return Problem(503, str(error)).response()


async def _on_http_exception(request: Request, error: Exception) -> Response:
    """Convert Starlette's routing errors (404 and 405)."""
    assert isinstance(error, HTTPException)
    text = {404: "no such path", 405: "method not allowed for this path"}
    return Problem(error.status_code, text.get(error.status_code, error.detail), headers=error.headers).response()


async def _on_fault(request: Request, error: Exception) -> Response:
    return Problem(500, "internal error; see the node's log").response()


async def _on_disconnect(request: Request, error: Exception) -> Response:
    return Response(status_code=400)  # never delivered: the client has disconnected


HANDLERS: Mapping[Any, Any] = {
    Problem: _on_problem,
    ClientDisconnect: _on_disconnect,
    UnavailableError: _on_unavailable,
    HTTPException: _on_http_exception,
    Exception: _on_fault,
}
"""Starlette exception handlers, by exception type."""
