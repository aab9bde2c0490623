"""An LALR parser with limits on its input. lark is imported, and the grammar compiled, on first use."""

from __future__ import annotations

import re
from functools import cached_property
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from lark import Lark

MAX_NESTING = 32
_NESTING = {"(": 1, "[": 1, ")": -1, "]": -1}


class TextError(ValueError):
    """A text is malformed or beyond a limit."""


class TextParser:
    """Parses by a grammar with the rule `start`. `builder` has a method for each rule, which takes its children.
    Character classes are ASCII, as in the builders' patterns on bytes."""

    def __init__(self, grammar: str, builder: object, max_tokens: int) -> None:
        self._grammar, self._builder, self._max_tokens = grammar, builder, max_tokens

    @cached_property
    def _lark(self) -> Lark:
        from lark import Lark

        return Lark(
            self._grammar, parser="lalr", transformer=self._builder, maybe_placeholders=True, g_regex_flags=re.ASCII
        )

    def parse(self, text: str) -> Any:
        """Return what the builder makes of a text. Raises TextError, and whatever the builder raises."""
        from lark import UnexpectedInput

        parser, nesting = self._lark.parse_interactive(text), 0
        offset = len(text)
        try:
            for count, token in enumerate(parser.iter_parse()):
                nesting += _NESTING.get(token, 0)
                if count >= self._max_tokens:
                    raise TextError(f"it has more than {self._max_tokens} tokens")
                if nesting > MAX_NESTING:
                    raise TextError(f"it is nested more than {MAX_NESTING} levels deep")
        except UnexpectedInput as error:
            offset = error.pos_in_stream or 0
        else:
            try:
                return parser.feed_eof()  # type: ignore[no-untyped-call]
            except UnexpectedInput:
                pass
        near = f"near {text[offset : offset + 16]}" if offset < len(text) else "at its end"
        raise TextError(f"Syntax error at offset {offset} {near}")
