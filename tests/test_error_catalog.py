"""The source sends exactly the error codes that `error_catalog` declares.

Error texts reach clients through constants, helpers and raw bytes. So any string that starts with an upper-case word
and a space counts as an error, unless that word is a command or is listed here.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft import error_codes
from redraft.assembly.commands import TABLE
from redraft.error_catalog import PREFIXES, TAGS

PACKAGE = Path(error_codes.__file__).parent
SOURCES = [
    path
    for path in sorted(PACKAGE.rglob("*.py"))
    if path.relative_to(PACKAGE).parts[0] not in ("cli", "error_catalog.py")
]
FIRST_WORD = re.compile(r"-?([A-Z][A-Z_]{2,}) ")
NOT_ERRORS = {
    *("AGGREGATE", "BCAST", "CAPA", "FIELDS", "FLAGS", "FOLLOW", "FXX", "IDLE", "NAME", "RELAY", "STORE"),  # arguments
    "MAXCOUNT",  # an option
    *("ALIGN", "BUCKETTIMESTAMP", "CHUNK_SIZE", "CREATERULE", "FILTER_BY_VALUE", "SELECT_LABELS"),  # time series
    *("COUNT", "EMPTY", "FILTER", "FILTER_BY_TS", "GROUPBY", "IGNORE"),  # time series
    *("CPU", "HTTP", "JSON", "LZF", "POSIX", "RDB", "RESP", "RSS", "SST", "TCP", "TLS"),  # abbreviations
    *("CREATE", "DELETE", "INSERT", "UPDATE", "WHERE"),  # SQL
    *("EXACT", "GEO", "HIGHLIGHT", "INTERSECT", "NUMERIC", "SLOP", "UNION", "VECTOR"),  # search syntax and FT.EXPLAIN
}


def text_of(node: ast.AST) -> str:
    """The value of a string or bytes literal; empty for any other node."""
    value = node.value if isinstance(node, ast.Constant) else None
    return value.decode("latin-1") if isinstance(value, bytes) else value if isinstance(value, str) else ""


def code_nodes(source: str) -> Iterator[ast.AST]:
    """Yield the nodes of a module, except for docstrings and help texts."""
    pending: list[ast.AST] = [ast.parse(source)]
    while pending:
        match node := pending.pop():
            case ast.Expr(value=ast.Constant()) | ast.keyword(arg="syntax" | "summary" | "help"):
                continue
        yield node
        pending += ast.iter_child_nodes(node)


def first_words(sources: list[str]) -> set[str]:
    """The upper-case words that start strings, also those that an f-string takes from a constant."""
    texts, constants, formats = [], [], []
    for source in sources:
        for node in code_nodes(source):
            match node:
                case ast.Constant():
                    texts.append(text_of(node))
                case ast.Assign(targets=[ast.Name(id=name)], value=value) if text_of(value).isupper():
                    constants.append((name, text_of(value)))
                case ast.JoinedStr(values=[ast.FormattedValue(value=ast.Name(id=name)), rest, *_]):
                    formats.append((name, text_of(rest)))
    texts += [value + rest for name, value in constants for used, rest in formats if used == name]
    return {found[1] for text in texts if (found := FIRST_WORD.match(text))}


@pytest.mark.parametrize(
    "source", ['fail("NEW text")', 'fail(f"NEW {x}")', 'send(b"-NEW text")', 'CODE = "NEW"; fail(f"{CODE} text")']
)
def test_the_search_finds_each_way_to_spell_an_error(source: str) -> None:
    assert first_words(['"""ONLY a docstring."""', source]) == {"NEW"}


@pytest.mark.slow
def test_the_declared_prefixes_are_those_in_the_source() -> None:
    words = first_words([path.read_text() for path in SOURCES])
    for path in PACKAGE.rglob("*.lua"):
        words |= set(re.findall("['\"]" + FIRST_WORD.pattern, path.read_text()))
    commands = {command.name.upper() for command in TABLE} - {"READONLY"}  # also an error prefix of Redis
    assert words - commands - NOT_ERRORS == set(PREFIXES)


def test_the_declared_tags_are_those_that_the_source_defines_and_sends() -> None:
    defined = {each.name for each in vars(error_codes).values() if isinstance(each, error_codes.ErrorCode)}
    senders = "".join(path.read_text() for path in SOURCES if path.name != "error_codes.py")
    assert set(TAGS) == defined == {name for name in defined if f"{name}.message(" in senders}
