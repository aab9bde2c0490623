"""The argument parser of the subcommands."""

from __future__ import annotations

import argparse
from typing import Any, NoReturn

from redraft.errors import EXIT_USAGE, UsageError


class Parser(argparse.ArgumentParser):
    """An argparse parser whose help ends with examples."""

    def __init__(self, *, examples: tuple[str, ...], **more: Any) -> None:
        super().__init__(**more)
        self._examples = examples

    def error(self, message: str) -> NoReturn:
        """Raise a usage error. `main` prints it, after removing any password that it quotes."""
        raise UsageError(f"{self.format_usage()}{self.prog}: error: {message}", exit_code=EXIT_USAGE)

    def format_help(self) -> str:
        """The help text, followed by one unwrapped example per line."""
        return "\n".join((super().format_help(), "examples:", *(f"  {each}" for each in self._examples), ""))
