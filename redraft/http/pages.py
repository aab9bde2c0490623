"""The pages for people: how the cluster is, its keys, a command line, and what can be done about it.

They need no script. With one, what has changed on the first page comes by itself, as server-sent events. Whoever has
the node's password may do here all that redis-cli allows.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import parse_qsl, quote_from_bytes

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from redraft.http.bodies import read_body
from redraft.http.keys import Keys, number_of, raw_query
from redraft.http.markup import Html, element, joined, page, table
from redraft.http.overview import overview
from redraft.http.problems import Problem, checked
from redraft.http.replies import shown, words_of
from redraft.http.view import NodeView, as_text, ask
from redraft.keyspace.scan_index import PLACES
from redraft.resp.client import ErrorReply

STATIC = Path(__file__).with_name("static")
KINDS = {"page.css": "text/css; charset=utf-8", "page.js": "text/javascript; charset=utf-8"}
LOOK_SECONDS, LOOKS_IN_A_ROW = 2, 25
"""The interval between two updates of the first page, and how many updates one connection carries: no request lasts for
ever."""
RETRY_MS = 500
"""After what time the page connects again."""
KEYS_SHOWN = 50
MOST_LINE_BYTES = 64 << 10
MOST_SHOWN = 100_000
"""How many characters of a reply are shown."""
LOOKS = {
    b"string": (b"GETRANGE", b"0", b"4095"),
    b"list": (b"LRANGE", b"0", b"99"),
    b"hash": (b"HSCAN", b"0", b"COUNT", b"100"),
    b"set": (b"SSCAN", b"0", b"COUNT", b"100"),
    b"zset": (b"ZRANGE", b"0", b"99", b"WITHSCORES"),
    b"stream": (b"XRANGE", b"-", b"+", b"COUNT", b"100"),
}
"""How a value of each type is looked at: the command, and what stands behind the key."""
TITLES = {
    "map": "Who leads what", "plots": "This node, within the last hour", "moves": "Moves of slots",
    "leaders": "Who has led lately", "clients": "Clients", "slow": "Slow commands", "errors": "Errors",
    "shards": "Shards", "members": "Nodes",
}  # fmt: skip
ACTIONS = {
    "remove": (
        "Take node {} out of the cluster",
        "It hands over what it leads, and what it holds is made anew on others. It cannot come back with its data.",
        (b"REDRAFT", b"REMOVE"),
    ),
    "transfer": ("Have node {} lead", "Clients wait for some milliseconds.", (b"REDRAFT", b"TRANSFER")),
    "split": (
        "Divide shard {}",
        "Half of its slots go to a new shard, key by key, while clients use them.",
        (b"REDRAFT", b"SPLIT"),
    ),
    "rebalance": (
        "Even out what the nodes hold",
        "Replicas are copied to nodes that have few; this takes as long as the data are large.",
        (b"REDRAFT", b"REBALANCE"),
    ),
}
"""The actions that the first page offers: the title, the explanation, and the command of each."""


class Pages:
    """The pages of one node."""

    def __init__(self, node: NodeView) -> None:
        self._node = node
        self._keys = Keys(node)

    async def first(self, request: Request) -> Response:
        """How the cluster is."""
        parts = await overview(self._node)
        sections = [element("div", parts["verdict"], id="verdict", role="status")]
        for name, title in TITLES.items():
            sections.append(element("section", element("h2", title) + element("div", parts[name], id=name)))
        return page("/", "Overview", joined((*sections, _actions())))

    async def events(self, request: Request) -> Response:
        """The parts of the first page that have changed, again and again."""
        return StreamingResponse(self._changes(), media_type="text/event-stream", headers={"cache-control": "no-store"})

    async def _changes(self) -> AsyncIterator[str]:
        known: dict[str, Html] = {}
        yield f"retry: {RETRY_MS}\n\n"
        for _ in range(LOOKS_IN_A_ROW):
            parts = await overview(self._node)
            changed = {name: part for name, part in parts.items() if known.get(name) != part}
            yield f"data: {json.dumps(changed)}\n\n"
            known = parts
            await self._node.give_way(LOOK_SECONDS)

    async def browse(self, request: Request) -> Response:
        """The keys that begin with `prefix`, or one of them with its value."""
        prefix, key = raw_query(request, b"prefix"), raw_query(request, b"key")
        field = element("label", joined(("Keys that begin with ", _field("prefix", prefix.decode(errors="replace")))))
        search = element("form", field + element("button", "Look"), action="/browse")
        found = await (self._value(key) if key else self._list(prefix, number_of(request, "start", 0, 0, PLACES - 1)))
        return page("/browse", "Keys", search + found)

    async def _list(self, prefix: bytes, start: int) -> Html:
        keys, following = await self._keys.page(prefix, start, KEYS_SHOWN)
        asked = [words for key in keys for words in ((b"TYPE", key), (b"PTTL", key))]
        replies = list(map(checked, await self._node.ask(*asked))) if asked else []
        rows = [
            (
                element("a", as_text(key), href=f"/browse?key={quote_from_bytes(key, safe='')}"),
                as_text(kind),
                _left(ttl_ms),
            )
            for key, kind, ttl_ms in zip(keys, replies[::2], replies[1::2], strict=True)
        ]
        more = f"/browse?prefix={quote_from_bytes(prefix, safe='')}&start={following}"
        rest = element("p", element("a", "More", href=more)) if following else ""
        return table("Keys", ("Key", "Type", "Time to live"), rows, "There are no such keys.") + rest

    async def _value(self, key: bytes) -> Html:
        kind, ttl_ms = map(checked, await self._node.ask((b"TYPE", key), (b"PTTL", key)))
        about = element("p", f"{as_text(kind)}; time to live: {_left(ttl_ms)}")
        look = LOOKS.get(bytes(kind))
        value = "" if look is None else shown(await ask(self._node, look[0], key, *look[1:]))
        return element("h2", as_text(key)) + about + element("pre", value[:MOST_SHOWN], tabindex=0)

    async def command(self, request: Request) -> Response:
        """A line for a command, and its reply."""
        line, parts = "", [element("p", "Any command, as in redis-cli. Nothing is kept from one to the next.")]
        if request.method == "POST":
            line = (await _form(request)).get("line", "")
            parts = [element("pre", await self._reply(line), tabindex=0, role="status")]
        names = checked(await ask(self._node, b"COMMAND", b"LIST"))
        known = element(
            "datalist", joined(element("option", value=as_text(name)) for name in sorted(names)), id="names"
        )
        field = _field("line", line, list="names", autofocus=True, autocomplete="off", spellcheck="false")
        form = element(
            "form",
            element("label", joined(("Command ", field))) + element("button", "Send"),
            method="post",
            class_="line",
        )
        return page("/command", "Commands", joined((form, known, *parts)))

    async def _reply(self, line: str) -> str:
        try:
            words = words_of(line)
        except ValueError as error:
            return f"This is no command: {error}"
        if not words:
            return ""
        reply = (await self._node.ask_alone(words))[0]
        about = await ask(self._node, b"COMMAND", b"DOCS", words[0])
        docs = next(iter(about.values()), None) if isinstance(about, dict) else None
        summary = b"" if docs is None else docs.get(b"summary", b"")
        return f"{shown(reply)[:MOST_SHOWN]}\n\n{words[0].decode(errors='replace').upper()}: {as_text(summary)}"

    async def act(self, request: Request) -> Response:
        """Say what an action will do, and do it once that is confirmed."""
        title, meaning, command = ACTIONS.get(request.path_params["action"], ("", "", ()))
        which = request.query_params.get("which", "")
        if not title or ("{}" in title) != which.isdecimal():
            raise Problem(404, "there is no such action")
        title = title.format(which)
        if request.method != "POST":
            back = element("a", "No, go back", href="/")
            form = element("form", element("button", "Yes, do it") + Html(" ") + back, method="post")
            return page("", f"{title}?", element("p", meaning) + form)
        reply = (await self._node.ask_alone((*command, *([which.encode()] if which else []))))[0]
        failed = isinstance(reply, ErrorReply)
        said = f"It was not done: {reply}" if failed else "It is done."
        link = element("p", element("a", "See how the cluster is", href="/"))
        return page("", title, element("p", said, role="status") + link, 409 if failed else 200)


async def static(request: Request) -> Response:
    """The style and the script."""
    name = request.url.path[1:]
    return Response((STATIC / name).read_bytes(), headers={"content-type": KINDS[name], "cache-control": "no-cache"})


async def _form(request: Request) -> dict[str, str]:
    body = await read_body(request, MOST_LINE_BYTES)
    return dict(parse_qsl(body.decode(errors="replace"), keep_blank_values=True))


def _field(name: str, value: str, **more: object) -> Html:
    return Html(element("input", "", name=name, value=value, **more).removesuffix("</input>"))


def _left(ttl_ms: int) -> str:
    return f"{ttl_ms / 1000:.0f} s" if ttl_ms >= 0 else "stays"


def _actions() -> Html:
    forms = []
    for name, (title, meaning, _) in ACTIONS.items():
        before, number, after = title.partition("{}")
        field = _field("which", "", inputmode="numeric", pattern="[0-9]+", required=True, size=3) if number else ""
        label = element("label", joined((before, field, after)))
        forms.append(element("form", label + element("button", "Go on …"), action=f"/do/{name}", title=meaning))
    return element("section", element("h2", "What can be done") + joined(forms), class_="actions")
