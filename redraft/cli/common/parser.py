"""The argument parser of the sub-commands."""

from __future__ import annotations

import argparse
from typing import Any, NoReturn

from redraft.errors import UserError


class Parser(argparse.ArgumentParser):
    """An argparse parser whose help ends with examples."""

    def __init__(self, *, examples: tuple[str, ...], **more: Any) -> None:
        super().__init__(**more)
        self._examples = examples

    def error(self, message: str) -> NoReturn:
        """Raise a usage error. `main` prints it, after removing any password that it quotes."""
        raise UserError(f"{self.format_usage()}{self.prog}: error: {message}", exit_code=2)

    def format_help(self) -> str:
        """The help, with each example on a line of its own, to be copied."""
        return "\n".join((super().format_help(), "for example:", *(f"  {each}" for each in self._examples), ""))
