"""HTTP error responses as `application/problem+json` (RFC 9457) for the API, and as HTML for the web pages.

A command's error reply is mapped to an HTTP status by its prefix.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response

from redraft.http.rendering import render_page
from redraft.http.view import DeniedError, UnavailableError
from redraft.resp.client import ErrorReply

RETRY_SECONDS = 1
"""The Retry-After value of 503 responses."""
CHALLENGE = {"www-authenticate": 'Basic realm="redraft", charset="UTF-8"'}
PAGE_ROOTS = ("", "browse", "command", "do", "events", "login", "usage")
"""The first path segments of the web pages."""

STATUS_BY_PREFIX = {
    "NOPERM": 403,
    "WRONGTYPE": 409,
    "BUSY": 503,
    "CLUSTERDOWN": 503,
    "LOADING": 503,
    "MASTERDOWN": 503,
    "MISCONF": 503,
    "NOREPLICAS": 503,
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

    def response(self, path: str, *, html: bool = False) -> Response:
        """Build the response to a request for `path`. It is HTML if the path belongs to a page, or with `html`."""
        phrase = HTTPStatus(self.status).phrase
        body: dict[str, Any] = {"type": "about:blank", "title": phrase, "status": self.status, "detail": self.detail}
        if self.code:
            body["code"] = self.code
        if html or path[1:].partition("/")[0] in PAGE_ROOTS:
            response = render_page("error.html", {**body, "reloads": self.status == 503 and path == "/"}, self.status)
        else:
            response = JSONResponse(body, self.status, media_type="application/problem+json")
        response.headers.update({401: CHALLENGE, 503: {"retry-after": str(RETRY_SECONDS)}}.get(self.status, {}))
        response.headers.update(self.headers)
        return response


def checked(reply: Any) -> Any:
    """Return the reply, or raise Problem if it is an error."""
    if isinstance(reply, ErrorReply):
        code, _, rest = str(reply).partition(" ")
        raise Problem(STATUS_BY_PREFIX.get(code, 400), rest or code, code)
    return reply


async def _on_problem(request: Request, error: Exception) -> Response:
    assert isinstance(error, Problem)
    if error.code == "NOPERM" and "authorization" not in request.headers:
        error.status = 401  # some clients, such as browsers, send credentials only when challenged
    return error.response(request.scope["path"])


async def _on_denied(request: Request, error: Exception) -> Response:
    return await _on_problem(request, Problem(403, str(error), "NOPERM"))


async def _on_unavailable(request: Request, error: Exception) -> Response:
    return Problem(503, str(error)).response(request.scope["path"])


async def _on_http_exception(request: Request, error: Exception) -> Response:
    """Convert Starlette's routing errors (404 and 405)."""
    assert isinstance(error, HTTPException)
    text = {404: "no such path", 405: "method not allowed for this path"}
    problem = Problem(error.status_code, text.get(error.status_code, error.detail), headers=error.headers)
    accepts = request.headers.get("accept", "")
    return problem.response(request.scope["path"], html="application/xhtml+xml" in accepts or accepts == "text/html")


async def _on_fault(request: Request, error: Exception) -> Response:
    return Problem(500, "internal error; see the node's log").response(request.scope["path"])


async def _on_disconnect(request: Request, error: Exception) -> Response:
    return Response(status_code=400)  # never delivered: the client has disconnected


HANDLERS: Mapping[Any, Any] = {
    Problem: _on_problem,
    DeniedError: _on_denied,
    ClientDisconnect: _on_disconnect,
    UnavailableError: _on_unavailable,
    HTTPException: _on_http_exception,
    Exception: _on_fault,
}
"""Starlette exception handlers, by exception type."""
