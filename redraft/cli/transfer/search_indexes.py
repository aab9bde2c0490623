"""Rebuilds FT.CREATE commands from a server's FT.INFO, since RDB files have no portable form of an index.

An option that redraft lacks stays in the command, so that the target refuses it by name.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from redraft.cli.common.client import NodeClient, RefusedError
from redraft.cli.transfer.source import read_info
from redraft.resp.quoting import quoted

_DEFAULTS = {b"language_field": b"__language", b"score_field": b"__score", b"payload_field": b"__payload"}
_VECTOR_OPTIONS = {
    b"data_type": b"TYPE", b"dim": b"DIM", b"distance_metric": b"DISTANCE_METRIC", b"M": b"M",
    b"ef_construction": b"EF_CONSTRUCTION",
}  # fmt: skip


def creation_commands(node: NodeClient) -> list[list[bytes]]:
    """The command that creates each of a server's indexes. Raises UserError."""
    try:
        names = sorted(node("FT._LIST")) if "module" in read_info(node, "modules") else []
    except RefusedError as error:
        if "unknown command" not in str(error):
            raise
        return []
    return [creation_command(node("FT.INFO", name)) for name in names]


def creation_command(reply: list[Any]) -> list[bytes]:
    """The command for a reply to FT.INFO in RESP2."""
    info = _fields(reply)
    definition = _fields(info[b"index_definition"])
    words = [b"FT.CREATE", info[b"index_name"], b"ON", definition[b"key_type"]]
    words += [b"PREFIX", len(definition[b"prefixes"]), *definition[b"prefixes"]]
    for name in (b"filter", b"default_language", b"default_score", *_DEFAULTS):
        if definition.get(name) not in (None, _DEFAULTS.get(name)):
            words += [name.removeprefix(b"default_").upper(), definition[name]]
    if b"stopwords_list" in info:
        words += [b"STOPWORDS", len(info[b"stopwords_list"]), *info[b"stopwords_list"]]
    words += [b"SCHEMA", *[word for each in info[b"attributes"] for word in _schema_words(each)]]
    return [word if isinstance(word, bytes) else b"%d" % word for word in words]


def _fields(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _schema_words(attribute: list[Any]) -> Iterator[Any]:
    head, rest, vector = _fields(attribute[:6]), iter(attribute[6:]), []
    yield from (head[b"identifier"], b"AS", head[b"attribute"], head[b"type"])
    flags = []
    for word in rest:
        if word in (b"WEIGHT", b"SEPARATOR"):
            yield from (word, value) if (value := next(rest)) not in (b"", b"\0") else ()
        elif word == b"algorithm":
            yield next(rest)
        elif word in _VECTOR_OPTIONS:
            vector += [_VECTOR_OPTIONS[word], next(rest)]
        elif word.islower():  # a statistic or a parameter of an approximate index
            next(rest)
        else:
            flags.append(word)
    yield from (len(vector), *vector) if vector else ()
    yield from sorted(flags, key=lambda each: (each in (b"SORTABLE", b"UNF"), each))  # Redis wants these last


def command_line(argv: list[bytes]) -> str:
    """A command as redis-cli reads it."""
    return " ".join(word.decode() if re.fullmatch(rb"[\w$.:*\[\]-]+", word) else quoted(word) for word in argv)
