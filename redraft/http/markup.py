"""HTML as the pages need it. What is not `Html` yet is text, and is escaped on its way into it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape

from starlette.responses import Response


class Html(str):
    """Markup that may stand in a page as it is."""

    def __add__(self, other: str) -> Html:
        """What is added is escaped, where it is text."""
        return Html(str(self) + str(text(other)))


def text(value: object) -> Html:
    """Anything as markup."""
    return value if isinstance(value, Html) else Html(escape(str(value)))


def joined(parts: Iterable[object]) -> Html:
    """Parts one after the other."""
    return Html("".join(map(text, parts)))


def element(name: str, content: object = "", /, **attributes: object) -> Html:
    """An element. Attributes that are False are left out, and those that are True have no value; `class_` is `class`,
    and any other `_` stands for `-`."""
    shown = "".join(
        f" {key.rstrip('_').replace('_', '-')}" + ("" if value is True else f'="{escape(str(value))}"')
        for key, value in attributes.items()
        if value is not False
    )
    return Html(f"<{name}{shown}>{text(content)}</{name}>")


def table(caption: str, heads: Sequence[str], rows: Sequence[Sequence[object]], empty: str = "None.") -> Html:
    """A table whose first column names its rows; a sentence where there are none."""
    if not rows:
        return element("p", empty, class_="empty")
    head = element("tr", joined(element("th", each, scope="col") for each in heads))
    body = joined(
        element("tr", element("th", row[0], scope="row") + joined(element("td", each) for each in row[1:]))
        for row in rows
    )
    shown = element("table", element("caption", caption) + element("thead", head) + element("tbody", body))
    return element("div", shown, class_="scrolls", tabindex=0, role="region", aria_label=caption)


PLACES = (("/", "Overview"), ("/browse", "Keys"), ("/command", "Commands"))
"""The pages, by path."""
HEADERS = {
    "content-security-policy": (
        "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; form-action 'self'"
    ),
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
    "cache-control": "no-store",
}
"""The headers of every page. With the policy `no-referrer` browsers would send forms with `Origin: null`, which
`gate.Gate` refuses."""


def page(here: str, title: str, content: object, status: int = 200) -> Response:
    """A whole page; `here` is its path."""
    links = (element("a", name, href=path, aria_current="page" if path == here else False) for path, name in PLACES)
    head = (
        '<meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">'
        '<link rel="icon" href="data:,"><link rel="stylesheet" href="/page.css"><script defer src="/page.js"></script>'
    )
    top = element("header", element("strong", "redraft") + element("nav", joined(links), aria_label="Pages"))
    body = top + element("main", element("h1", title) + text(content))
    document = f'<!doctype html><html lang="en"><head>{head}{element("title", f"{title} - redraft")}</head>'
    return Response(f"{document}{element('body', Html(body))}</html>", status, HEADERS, "text/html; charset=utf-8")
