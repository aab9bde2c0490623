"""Renders the web pages from the Jinja2 templates in `templates/`. Every value is HTML-escaped."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import dropwhile, islice
from pathlib import Path
from typing import Any

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.responses import HTMLResponse, Response

from redraft.cluster.capacity import describe_tolerance
from redraft.cluster.descriptions import abbreviate_slots, format_slots
from redraft.common.plural import counted
from redraft.http.plots import format_quantity
from redraft.http.stored_text import shown
from redraft.http.view import as_text

HEADERS = {
    "content-security-policy": (
        "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; form-action 'self'"
    ),
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
    "cache-control": "no-store",
}
"""Response headers of every page. Under `no-referrer`, browsers would submit forms with `Origin: null`, which
`gate.AccessControl` rejects."""
PIECES_PER_STEP = 400
"""The pieces of template output between two yields to the event loop: about a millisecond of work."""
Pause = Callable[[], Awaitable[None]]
ASSETS = {
    f"/{name}": (Path(__file__).with_name("static").joinpath(name).read_bytes(), media_type)
    for name, media_type in (("page.css", "text/css"), ("page.js", "text/javascript"))
}
"""The content and the media type of each static file, by path."""


def _format_utc(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")


def format_duration(milliseconds: int) -> str:
    """Format a duration with its two largest units.

    >>> [format_duration(ms) for ms in (400, 59_600, 3_599_000, 90_000_000)]
    ['0 s', '1 min', '59 min 59 s', '1 d 1 h']
    """
    seconds = round(milliseconds / 1000)
    amounts = {"d": seconds // 86_400, "h": seconds // 3600 % 24, "min": seconds // 60 % 60, "s": seconds % 60}
    largest = islice(dropwhile(lambda pair: not pair[1], amounts.items()), 2)
    return " ".join(f"{amount} {unit}" for unit, amount in largest if amount) or "0 s"


_ENVIRONMENT = Environment(
    loader=PackageLoader("redraft.http"),
    autoescape=True,
    undefined=StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    auto_reload=False,
)
_ENVIRONMENT.filters.update(
    tolerance=describe_tolerance,
    counted=counted,
    slots=format_slots,
    abbreviated=abbreviate_slots,
    quantity=format_quantity,
    text=as_text,
    shown=shown,
    duration=format_duration,
    thousands="{:,.0f}".format,
    utc=_format_utc,
)
_TEMPLATES = {name: _ENVIRONMENT.get_template(name) for name in _ENVIRONMENT.list_templates(extensions=["html"])}
"""Compiled at import, so that the first request does not stall the node's event loop."""


def render_page(name: str, context: Mapping[str, Any], status: int = 200) -> Response:
    """Render a template as a complete HTML response."""
    return _response(_TEMPLATES[name].render(context), status)


async def render_large_page(name: str, context: Mapping[str, Any], pause: Pause) -> Response:
    """Like `render_page`, but awaits `pause` regularly."""
    return _response(await _join(_TEMPLATES[name].generate(context), pause), 200)


def render_asset(path: str) -> Response:
    """Return the response for one of `ASSETS`."""
    content, media_type = ASSETS[path]
    return Response(content, headers={"cache-control": "no-cache"}, media_type=media_type)


async def render_blocks(name: str, context: Mapping[str, Any], pause: Pause) -> dict[str, str]:
    """Render each block of a template separately. Returns the HTML by block name."""
    template = _TEMPLATES[name]
    variables = template.new_context(dict(context))
    return {block: await _join(render(variables), pause) for block, render in template.blocks.items()}


async def _join(pieces: Iterator[str], pause: Pause) -> str:
    parts = []
    while step := list(islice(pieces, PIECES_PER_STEP)):
        parts += step
        await pause()
    return "".join(parts)


def _response(html: str, status: int) -> Response:
    return HTMLResponse(html.encode(errors="replace"), status, HEADERS)
