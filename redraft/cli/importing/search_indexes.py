"""Reads the search indexes of a running redraft, RediSearch or valkey-search, mainly from FT.INFO."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from typing import Any

from redraft.cli.common.client import Connector, NodeClient, RefusedError
from redraft.cli.importing.source import read_info
from redraft.rdb.search_module import DEFAULT_EF_RUNTIME, DEFAULT_FIELDS, PHONETICS, SYNONYMS, SourceIndex, with_count
from redraft.resp.quoting import quoted

_INDEX_OPTIONS = (b"filter", b"default_language", b"default_score", b"language_field", b"score_field", b"payload_field")
_VECTOR_OPTIONS = {
    b"DATA_TYPE": b"TYPE", b"DIM": b"DIM", b"DIMENSIONS": b"DIM", b"DISTANCE_METRIC": b"DISTANCE_METRIC", b"M": b"M",
    b"EF_CONSTRUCTION": b"EF_CONSTRUCTION", b"EF_RUNTIME": b"EF_RUNTIME",
}  # fmt: skip
_VALKEY_PUNCTUATION = frozenset(b"!\"#$%&'()*,+-./:;<=>?@[\\]^{|}~")


def index_names(node: NodeClient) -> list[bytes]:
    """A server's indexes. Raises UserError."""
    try:
        return sorted(node("FT._LIST")) if "module" in read_info(node, "modules") else []
    except RefusedError as error:
        if "unknown command" not in str(error):
            raise
        return []


def names_in_use(connector: Connector) -> set[bytes]:
    """The indexes and aliases of a redraft, as far as the user may see them. Raises UserError."""
    found: set[bytes] = set()
    with connector() as node, suppress(RefusedError):
        found.update(names := index_names(node))
        for name in names:
            found.update(_fields(node("FT.INFO", name)).get(b"aliases", ()))
    return found


def read_indexes(node: NodeClient, notify: Callable[[str], None]) -> list[SourceIndex]:
    """Describe a server's indexes. One with an unknown form of FT.INFO has no commands. Raises UserError."""
    found = []
    for name in index_names(node):
        reply = node("FT.INFO", name)
        try:
            found.append(described_index(reply))
        except LookupError, ValueError, TypeError, AttributeError:
            found.append(SourceIndex(name, [], [], []))
            continue
        if _is_redisearch(_fields(reply)):
            _complete(node, found[-1], notify)
    return found


def _is_redisearch(info: dict[bytes, Any]) -> bool:
    return b"max_doc_id" in info


def _complete(node: NodeClient, index: SourceIndex, notify: Callable[[str], None]) -> None:
    """Ask RediSearch for what its FT.INFO does not show."""
    try:
        index.aliases.extend(sorted(node("FT.ALIASLIST", index.name)))
    except RefusedError:
        notify(f"warning: the source does not list the aliases of {quoted(index.name)}; add any with FT.ALIASADD")
    try:
        index.omitted.extend([SYNONYMS] if node("FT.SYNDUMP", index.name) else [])
    except RefusedError as error:
        notify(f"warning: the synonyms of {quoted(index.name)}, if any, are not copied: {error}")
    with suppress(RefusedError):  # only an index with a PHONETIC field accepts this query
        node("FT.SEARCH", index.name, "redraft=>{$phonetic:true}", "LIMIT", "0", "0")
        index.omitted.append(PHONETICS)


def described_index(reply: list[Any]) -> SourceIndex:
    """The index in a reply to FT.INFO in RESP2."""
    info = _fields(reply)
    name, definition = info[b"index_name"], {b"default_language": info.get(b"language")}
    definition |= _fields(info[b"index_definition"])
    words = [
        b"FT.CREATE",
        name,
        b"ON",
        definition[b"key_type"],
        b"PREFIX",
        *with_count(definition[b"prefixes"] or [b""]),
    ]
    for key in _INDEX_OPTIONS:
        option = key.removeprefix(b"default_").upper()
        if definition.get(key) not in (None, b"", DEFAULT_FIELDS.get(option)):
            words += [option, _word(definition[key])]
    if (stopwords := info.get(b"stopwords_list", info.get(b"stop_words"))) is not None:
        words += [b"STOPWORDS", *with_count(stopwords)]
    is_foreign = _is_redisearch(info) or b"state" in info
    is_json = definition[b"key_type"] == b"JSON"
    fields = [_schema_words(each, is_foreign=is_foreign, is_json=is_json) for each in info[b"attributes"]]
    count = len(fields) - info.get(b"added_attributes", 0)
    commands: list[list[Any]] = [[*words, b"SCHEMA", *chain(*fields[:count])]]
    commands += [[b"FT.ALTER", name, b"SCHEMA", b"ADD", *chain(*fields[count:])]] if fields[count:] else []
    has_punctuation = {*info.get(b"punctuation", _VALKEY_PUNCTUATION), *b"?"} != _VALKEY_PUNCTUATION
    return SourceIndex(name, commands, [*info.get(b"aliases", ())], ["PUNCTUATION"] if has_punctuation else [])


def _fields(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _word(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode()


def _properties(attribute: list[Any]) -> tuple[dict[bytes, bytes], list[bytes]]:
    """A field's values by upper-case name, and its flags. valkey-search nests values, and gives a flag 0 or 1."""
    rest, values, flags = deque(attribute), {}, []
    while rest:
        name = (word := rest.popleft()).upper()
        if rest and isinstance(rest[0], list):
            rest.extendleft(reversed(rest.popleft()))
        elif name in (b"WEIGHT", b"SEPARATOR", b"M") or (word.islower() and name not in (b"SORTABLE", b"UNF")):
            values[name] = _word(rest.popleft())
        elif not (rest and _word(rest[0]) in (b"0", b"1")) or int(rest.popleft()):
            flags.append(name.replace(b"_", b""))
    return values, flags


def _schema_words(attribute: list[Any], *, is_foreign: bool, is_json: bool) -> list[bytes]:
    values, flags = _properties(attribute)
    if b"SORTABLE" in flags and (is_json or values[b"TYPE"] == b"NUMERIC" or b"CASESENSITIVE" in flags):
        flags = [*{*flags, b"UNF"}]  # it is implied, and only some servers report it
    words = [values[b"IDENTIFIER"], b"AS", values[b"ATTRIBUTE"], values[b"TYPE"]]
    for name in (b"WEIGHT", b"SEPARATOR"):
        words += [name, values[name]] if values.get(name, b"") not in (b"", b"\0") else []
    if values[b"TYPE"] == b"VECTOR":
        if is_foreign and values.get(b"EF_RUNTIME") == b"%d" % DEFAULT_EF_RUNTIME:
            del values[b"EF_RUNTIME"]
        options = [(option, values[name]) for name, option in _VECTOR_OPTIONS.items() if name in values]
        words += [values.get(b"ALGORITHM") or values[b"NAME"], *with_count([*chain(*options)])]
    return words + sorted(flags, key=lambda each: (each in (b"SORTABLE", b"UNF"), each))  # Redis wants these last


def command_lines(indexes: list[SourceIndex]) -> list[str]:
    """The commands that create indexes and their aliases."""
    aliases = [[b"FT.ALIASADD", alias, each.name] for each in indexes for alias in each.aliases]
    return [*map(command_line, chain(*[each.commands for each in indexes], aliases))]


def command_line(argv: list[bytes]) -> str:
    """A command as redis-cli reads it."""
    return " ".join(word.decode() if re.fullmatch(rb"[\w$.:*\[\]-]+", word) else quoted(word) for word in argv)
