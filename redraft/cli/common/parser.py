"""The argument parser of the subcommands."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable
from itertools import takewhile
from typing import Any, NoReturn

from redraft.cli.common import redis_cli_flags
from redraft.common.spelling import did_you_mean, nearest
from redraft.errors import EXIT_USAGE, UsageError


class Parser(argparse.ArgumentParser):
    """An argparse parser whose help ends with examples, which knows the connection flags of redis-cli, and whose errors
    suggest the nearest flag or choice."""

    def __init__(self, *, examples: tuple[str, ...], **more: Any) -> None:
        super().__init__(**more)
        self.suggest_on_error = True
        self._examples = examples
        self._verbs: dict[str, Parser] = {}
        self._words: list[str] = []
        """The words that were parsed last."""

    def add_subparsers(self, **options: Any) -> Any:
        """Add verbs, whose own parsers get the words that follow them."""
        action: Any = super().add_subparsers(**options)
        self._verbs = action.choices
        return action

    def parse_known_args(self, args: Iterable[str] | None = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Parse the words, after translating or refusing the flags of redis-cli. Raises UsageError."""
        words = sys.argv[1:] if args is None else list(args)
        self._words = words
        try:
            if self.get_default("node_address") is not None:
                words = redis_cli_flags.translate(words)
            elif not self._verbs or (words and words[0].startswith("-")):
                redis_cli_flags.refuse(words, precede_subcommand=bool(self._verbs))
        except ValueError as error:
            self.error(str(error))
        return super().parse_known_args(words, namespace)

    def error(self, message: str) -> NoReturn:
        """Raise a usage error. `main` prints it, after removing any password that it quotes."""
        suggestion = did_you_mean(self._intended_flag())
        raise UsageError(f"{self.format_usage()}{self.prog}: error: {message}{suggestion}", exit_code=EXIT_USAGE)

    def _intended_flag(self) -> str:
        """The flag that an unknown one resembles; empty if there is none. It may explain any error, since argparse
        first reports its effects, such as a missing flag or a stray value."""
        if self._words and self._words[0] in self._verbs:
            return self._verbs[self._words[0]]._intended_flag()
        actions = [action for action in self._actions if action.help != argparse.SUPPRESS]
        offered = [flag for action in actions for flag in action.option_strings if flag.startswith("--")]
        for word in takewhile(lambda word: word != "--", self._words):
            typed = word.partition("=")[0]
            is_known = any(flag.startswith(typed) for flag in self._option_string_actions)  # or an abbreviation
            has_joined_value = typed[:2] in self._option_string_actions  # as in -aHOST
            if typed.startswith("-") and not (is_known or has_joined_value) and (flag := nearest(typed, offered)):
                return flag
        return ""

    def format_help(self) -> str:
        """The help text, followed by one unwrapped example per line."""
        return "\n".join((super().format_help(), "examples:", *(f"  {each}" for each in self._examples), ""))
