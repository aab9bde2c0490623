"""Reads the web UI's pages in tests."""

from __future__ import annotations

from html.parser import HTMLParser

from support.http_harness import Answer

EVIL = "<script>alert(1)</script>"


class Page(HTMLParser):
    """Parses a page and asserts that its elements are properly nested."""

    VOID = ("meta", "link", "input", "br")

    def __init__(self, answer: Answer) -> None:
        super().__init__()
        self.open: list[str] = []
        self.names: list[str] = []
        self.attributes: list[tuple[str, str | None]] = []
        self.text = ""
        self.links: dict[str, str] = {}
        """The address of each link, by its text."""
        self.rows: list[list[str]] = []
        """The cells of each row in the body of a table."""
        self.fields: dict[str, str] = {}
        """What a browser would submit for the inputs and the textarea."""
        self._href = ""
        assert answer.headers["content-type"].startswith("text/html")
        self.feed(answer.body.decode())
        assert not self.open

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.names.append(tag)
        self.attributes += attrs
        named = dict(attrs)
        self._href = named.get("href") or ""
        if tag == "input":
            self.fields[str(named["name"])] = named.get("value") or ""
        if "tbody" in self.open and tag == "tr":
            self.rows.append([])
        if "tbody" in self.open and tag in ("th", "td"):
            self.rows[-1].append("")
        if tag not in self.VOID:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data + " "
        if self.open[-1:] == ["a"]:
            self.links[data] = self._href
        if self.open[-1:] == ["textarea"]:
            self.fields["value"] = data.removeprefix("\n").replace("\n", "\r\n")
        if "tbody" in self.open and {"th", "td"} & {*self.open}:
            self.rows[-1][-1] = " ".join(f"{self.rows[-1][-1]} {data}".split())
