"""The web UI: cluster overview, key browser, command console and administrative actions.

The pages work without JavaScript; with it, the overview updates through server-sent events. Anyone with the node's
password can do everything here that redis-cli allows.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from redraft.http.bodies import read_body
from redraft.http.keys import Keys, int_query, raw_query
from redraft.http.overview import overview
from redraft.http.problems import Problem, checked
from redraft.http.rendering import render_blocks, render_page
from redraft.http.replies import format_reply, parse_command
from redraft.http.view import NodeView, as_text, ask
from redraft.keyspace.scan_index import POSITIONS
from redraft.resp.client import ErrorReply

STATIC = Path(__file__).with_name("static")
CONTENT_TYPES = {"page.css": "text/css; charset=utf-8", "page.js": "text/javascript; charset=utf-8"}
UPDATE_SECONDS = 2
UPDATES_PER_REQUEST = 25
"""The event stream ends after this many updates, so that no request lasts indefinitely."""
RETRY_MS = 500
"""Delay before the browser reconnects to the event stream."""
KEYS_PER_PAGE = 50
MAX_FORM_BYTES = 64 << 10
MAX_REPLY_CHARS = 100_000
"""Longer replies are truncated for display."""
PREVIEW_COMMANDS = {
    b"string": (b"GETRANGE", b"0", b"4095"),
    b"list": (b"LRANGE", b"0", b"99"),
    b"hash": (b"HSCAN", b"0", b"COUNT", b"100"),
    b"set": (b"SSCAN", b"0", b"COUNT", b"100"),
    b"zset": (b"ZRANGE", b"0", b"99", b"WITHSCORES"),
    b"stream": (b"XRANGE", b"-", b"+", b"COUNT", b"100"),
}
"""For each type, the command that previews a value and the arguments that follow the key."""


class Action(NamedTuple):
    """An administrative action. `{}` in the title stands for a node or shard ID, which is appended to the command."""

    title: str
    description: str
    command: tuple[bytes, ...]


ACTIONS = {
    "remove": Action(
        "Remove node {} from the cluster",
        "The node transfers leadership and its replicas are rebuilt on other nodes. It cannot rejoin with its data.",
        (b"REDRAFT", b"REMOVE"),
    ),
    "transfer": Action(
        "Transfer leadership to node {}", "Requests pause for a few milliseconds.", (b"REDRAFT", b"TRANSFER")
    ),
    "split": Action(
        "Split shard {}",
        "Half of the shard's slots migrate to a new shard. Their keys stay available.",
        (b"REDRAFT", b"SPLIT"),
    ),
    "rebalance": Action(
        "Rebalance replicas",
        "Replicas are copied to the nodes that have the fewest. The duration depends on the size of the data.",
        (b"REDRAFT", b"REBALANCE"),
    ),
}


class Pages:
    """Request handlers of the web UI."""

    def __init__(self, node: NodeView) -> None:
        self._node = node
        self._keys = Keys(node)

    async def index(self, request: Request) -> Response:
        """Render the cluster overview."""
        return render_page("overview.html", {**await overview(self._node), "actions": ACTIONS})

    async def events(self, request: Request) -> Response:
        """Stream changed overview panels as server-sent events."""
        return StreamingResponse(self._changes(), media_type="text/event-stream", headers={"cache-control": "no-store"})

    async def _changes(self) -> AsyncIterator[str]:
        previous: dict[str, str] = {}
        yield f"retry: {RETRY_MS}\n\n"
        for _ in range(UPDATES_PER_REQUEST):
            panels = render_blocks("panels.html", await overview(self._node))
            changed = {name: html for name, html in panels.items() if previous.get(name) != html}
            yield f"data: {json.dumps(changed)}\n\n"
            previous = panels
            await self._node.yield_to_loop(UPDATE_SECONDS)

    async def browse(self, request: Request) -> Response:
        """List the keys that start with `prefix`, or preview the value of `key`."""
        prefix, key = raw_query(request, b"prefix"), raw_query(request, b"key")
        if key:
            context = await self._preview(key)
        else:
            context = await self._list(prefix, int_query(request, "start", 0, 0, POSITIONS - 1))
        return render_page("browse.html", {"prefix": prefix, "key": key, **context})

    async def _list(self, prefix: bytes, start: int) -> dict[str, Any]:
        keys, cursor = await self._keys.page(prefix, start, KEYS_PER_PAGE)
        commands = [(name, key) for key in keys for name in (b"TYPE", b"PTTL")]
        replies = list(map(checked, await self._node.ask(*commands))) if commands else []
        return {"rows": list(zip(keys, replies[::2], replies[1::2], strict=True)), "cursor": cursor}

    async def _preview(self, key: bytes) -> dict[str, Any]:
        kind, ttl_ms = map(checked, await self._node.ask((b"TYPE", key), (b"PTTL", key)))
        command = PREVIEW_COMMANDS.get(bytes(kind))
        value = None if command is None else await ask(self._node, command[0], key, *command[1:])
        if kind in (b"hash", b"set") and isinstance(value, list):
            _cursor, items = value
            value = dict(zip(items[::2], items[1::2], strict=True)) if kind == b"hash" else items
        return {"type": kind, "ttl_ms": ttl_ms, "preview": format_reply(value)[:MAX_REPLY_CHARS]}

    async def command(self, request: Request) -> Response:
        """Render the command console. A POST also executes the submitted command."""
        line, output = "", None
        if request.method == "POST":
            line = (await _form(request)).get("line", "")
            output = await self._reply(line)
        names = sorted(checked(await ask(self._node, b"COMMAND", b"LIST")))
        return render_page("command.html", {"line": line, "output": output, "names": names})

    async def _reply(self, line: str) -> str:
        try:
            words = parse_command(line)
        except ValueError as error:
            return f"Invalid command: {error}"
        if not words:
            return ""
        reply = (await self._node.execute_isolated(words))[0]
        about = await ask(self._node, b"COMMAND", b"DOCS", words[0])
        docs = next(iter(about.values()), None) if isinstance(about, dict) else None
        summary = b"" if docs is None else docs.get(b"summary", b"")
        hint = f"\n\n{words[0].decode(errors='replace').upper()}: {as_text(summary)}" if summary else ""
        return format_reply(reply)[:MAX_REPLY_CHARS] + hint

    async def act(self, request: Request) -> Response:
        """Ask for confirmation of an action on GET, and execute it on POST."""
        action = ACTIONS.get(request.path_params["action"])
        which = request.query_params.get("which", "")
        if action is None or ("{}" in action.title) != which.isdecimal():
            raise Problem(404, "no such action")
        title = action.title.format(which)
        if request.method != "POST":
            return render_page("action_confirm.html", {"title": title, "description": action.description})
        reply = (await self._node.execute_isolated((*action.command, *([which.encode()] if which else []))))[0]
        error = reply if isinstance(reply, ErrorReply) else None
        return render_page("action_result.html", {"title": title, "error": error}, 200 if error is None else 409)


async def static(request: Request) -> Response:
    """Serve the stylesheet or the script."""
    name = request.url.path[1:]
    return Response(
        (STATIC / name).read_bytes(), headers={"content-type": CONTENT_TYPES[name], "cache-control": "no-cache"}
    )


async def _form(request: Request) -> dict[str, str]:
    body = await read_body(request, MAX_FORM_BYTES)
    return dict(parse_qsl(body.decode(errors="replace"), keep_blank_values=True))
