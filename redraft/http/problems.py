"""Errors as clients of HTTP see them: `application/problem+json` (RFC 9457).

The node's own errors are replies of commands. Their first word says what kind they are, and so which status they get.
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
"""After what time a client should try again that was told 503."""

STATUS_OF = {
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
"""The HTTP status by the first word of an error; 400 for all others. UNKNOWN: a write may have been applied or not."""


class Problem(Exception):
    """Ends a request with a status and a sentence."""

    def __init__(self, status: int, detail: str, code: str = "", headers: Mapping[str, str] | None = None) -> None:
        super().__init__(detail)
        self.status = status
        self.detail = detail
        self.code = code
        """The first word of the node's error, where it is one."""
        self.headers = dict(headers or {})

    def response(self) -> Response:
        """What the client gets."""
        phrase = HTTPStatus(self.status).phrase
        body: dict[str, Any] = {"type": "about:blank", "title": phrase, "status": self.status, "detail": self.detail}
        if self.code:
            body["code"] = self.code
        headers = {"retry-after": str(RETRY_SECONDS)} if self.status == 503 else {}
        return JSONResponse(body, self.status, {**headers, **self.headers}, media_type="application/problem+json")


def checked(reply: Any) -> Any:
    """A reply that is no error. Raises Problem."""
    if isinstance(reply, ErrorReply):
        code, _, rest = str(reply).partition(" ")
        raise Problem(STATUS_OF.get(code, 400), rest or code, code)
    return reply


async def _on_problem(request: Request, error: Exception) -> Response:
    assert isinstance(error, Problem)
    return error.response()


async def _on_unavailable(request: Request, error: Exception) -> Response:
    return Problem(503, str(error)).response()


async def _on_http_exception(request: Request, error: Exception) -> Response:
    """Starlette's own: no such path, or no such method there."""
    assert isinstance(error, HTTPException)
    text = {404: "there is nothing at this path", 405: "this path does not know the method"}
    return Problem(error.status_code, text.get(error.status_code, error.detail), headers=error.headers).response()


async def _on_fault(request: Request, error: Exception) -> Response:
    return Problem(500, "the node's HTTP side failed; its log says more").response()


async def _on_disconnect(request: Request, error: Exception) -> Response:
    return Response(status_code=400)  # nobody reads it


HANDLERS: Mapping[Any, Any] = {
    Problem: _on_problem,
    ClientDisconnect: _on_disconnect,
    UnavailableError: _on_unavailable,
    HTTPException: _on_http_exception,
    Exception: _on_fault,
}
"""For Starlette: what becomes of each kind of exception."""
