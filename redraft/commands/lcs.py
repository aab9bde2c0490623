"""The LCS command (Redis: t_string.c). The algorithm is in `values.subsequence`."""

from __future__ import annotations

from typing import Any

from redraft.commands import parse
from redraft.commands.context import Context
from redraft.commands.grammar import Grammar, Option
from redraft.commands.table import command
from redraft.errors import CommandError, UncatchableError
from redraft.resp.reply import Map
from redraft.values.subsequence import LcsTable, Match

ROW_BYTES = 40
TABLE_BYTES_MAX = 512 * 1024 * 1024
"""Redis limits its table, at four bytes per cell, to proto-max-bulk-len. This is that option's default."""

_NO_STRINGS = "ERR The specified keys must contain string values"
_BOTH = "ERR If you want both the length and indexes, please just use IDX."
_TOO_LARGE = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"


_OPTIONS = Grammar(Option(b"len idx withmatchlen"), Option(b"minmatchlen", parse.integer))


@command(
    "LCS", -3, "readonly", group="string", since="7.0.0", keys=(1, 2, 1), access="RO access", acl="string",
    summary="Find the longest common subsequence of two strings",
    complexity="O(N*M/64) where N and M are the lengths of the strings.",
    syntax="key1 key2@0 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]",
)  # fmt: skip
def lcs(context: Context, argv: list[bytes]) -> Any:
    try:
        strings = [context.string_parts(key) or b"" for key in argv[1:3]]
    except UncatchableError:
        raise
    except CommandError:
        raise CommandError(_NO_STRINGS) from None
    options = _OPTIONS.parse(argv, 3)
    least = options.get(b"minmatchlen", 0)
    if {b"len", b"idx"} <= options.keys():
        raise CommandError(_BOTH)
    rows, columns = map(len, strings)
    if (rows + 1) * (columns + 1) * 4 > TABLE_BYTES_MAX:
        raise CommandError(_TOO_LARGE)
    if not (rows and columns):
        strings, rows = [b"", b""], 0
    context.require_bytes(rows * (ROW_BYTES + columns // 8))
    table = LcsTable(*map(context.whole_string, strings))
    if b"len" in options:
        return table.length()
    common, matches = table.walk()
    if b"idx" not in options:
        return common
    shown = [_format(match, with_size=b"withmatchlen" in options) for match in matches if match.size >= least]
    return Map([(b"matches", shown), (b"len", len(common))])


def _format(match: Match, *, with_size: bool) -> list[Any]:
    ranges: list[Any] = [list(match.first), list(match.second)]
    return [*ranges, match.size] if with_size else ranges
