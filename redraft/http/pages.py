"""The web UI: cluster overview, key browser, usage, command console and administrative actions.

The pages work without JavaScript; with it, the overview updates through server-sent events. A user can do here
what its ACL rules allow on the Redis port.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response, StreamingResponse

from redraft.http.actions import ACTIONS
from redraft.http.browser.key_list import key_list
from redraft.http.browser.key_page import key_page
from redraft.http.browser.location import Location
from redraft.http.overview import OVERVIEW, ChartChoice, overview
from redraft.http.parameters import maybe_raw_query, read_form
from redraft.http.problems import Problem
from redraft.http.rendering import render_asset, render_blocks, render_large_page, render_page
from redraft.http.replies import MAX_REPLY_CHARS, format_reply, parse_command
from redraft.http.usage import usage
from redraft.http.view import NodeView, UnavailableError
from redraft.resp.client import ErrorReply

UPDATE_SECONDS = 2
UPDATES_PER_REQUEST = 15
"""The event stream ends after this many updates, so that no request lasts indefinitely."""
RETRY_MS = 500
"""Delay before the browser reconnects to the event stream."""
MAX_FORM_BYTES = 64 << 10


class Pages:
    """Request handlers of the web UI."""

    def __init__(self, node: NodeView) -> None:
        self._node = node

    def _render(self, name: str, context: dict[str, Any], status: int = 200) -> Response:
        return render_page(name, {"user": self._node.user_name, **context}, status)

    async def asset(self, request: Request) -> Response:
        """Serve the stylesheet or the script."""
        return render_asset(request.scope["path"])

    async def login(self, request: Request) -> Response:
        """Make the browser ask for credentials, even if `default` needs none."""
        if "authorization" not in request.headers:
            raise Problem(401, "enter a user name and password")
        return RedirectResponse("/", 303)

    async def index(self, request: Request) -> Response:
        """Render the cluster overview."""
        context = await overview(self._node, ChartChoice.of(request))
        return await render_large_page("overview.html", context, self._node.yield_to_loop)

    async def events(self, request: Request) -> Response:
        """Stream changed overview panels as server-sent events."""
        changes = self._changes(ChartChoice.of(request))
        return StreamingResponse(changes, media_type="text/event-stream", headers={"cache-control": "no-store"})

    async def _changes(self, choice: ChartChoice) -> AsyncIterator[str]:
        previous: dict[str, str] = {}
        yield f"retry: {RETRY_MS}\n\n"
        for _ in range(UPDATES_PER_REQUEST):
            if not self._node.permits(OVERVIEW):
                return
            panels = await render_blocks("panels.html", await overview(self._node, choice), self._node.yield_to_loop)
            changed = {name: html for name, html in panels.items() if previous.get(name) != html}
            yield f"data: {json.dumps(changed)}\n\n"
            previous = panels
            await self._node.yield_to_loop(UPDATE_SECONDS)

    async def browse(self, request: Request) -> Response:
        """Search for keys, or show the one that `key` names."""
        if maybe_raw_query(request, b"key") is None:
            return self._render("key_list.html", await key_list(self._node, request))
        return self._render("key.html", await key_page(Location.of(self._node, request), request))

    async def usage(self, request: Request) -> Response:
        """Show the memory and the traffic by key prefix."""
        return self._render("usage.html", await usage(self._node))

    async def command(self, request: Request) -> Response:
        """Render the command console. A POST also executes the submitted command."""
        line, output = "", None
        if request.method == "POST":
            line = (await read_form(request, MAX_FORM_BYTES)).get("line", "")
            output = await self._reply(line)
        names = sorted(self._node.command_summaries())
        return self._render("command.html", {"line": line, "output": output, "names": names})

    async def _reply(self, line: str) -> str:
        try:
            words = parse_command(line)
        except ValueError as error:
            return f"Invalid command: {error}"
        if not words:
            return ""
        try:
            (reply,) = await self._node.execute_isolated(words)
        except UnavailableError as error:
            return f"No reply: {error}"
        name = words[0].decode(errors="replace")
        summary = self._node.command_summaries().get(name.lower())
        hint = f"\n\n{name.upper()}: {summary}" if summary else ""
        return format_reply(reply)[:MAX_REPLY_CHARS] + hint

    async def act(self, request: Request) -> Response:
        """Ask for confirmation of an action on GET, and execute it on POST."""
        action = ACTIONS.get(request.path_params["action"])
        ids = None if action is None else action.parse(request.query_params)
        if action is None or ids is None:
            raise Problem(404, "no such action")
        title, command = action.title.format(**ids), action.call(ids)
        self._node.require(command)
        if request.method != "POST":
            return self._render("action_confirm.html", {"title": title, "description": action.description})
        (reply,) = await self._node.execute_isolated(command)
        error = reply if isinstance(reply, ErrorReply) else None
        return self._render("action_result.html", {"title": title, "error": error}, 200 if error is None else 409)
