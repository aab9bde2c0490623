"""Differential tests against Redis 8.8 and Valkey 9.1, for the commands and options that Redis 7.0 lacks."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import settings

from oracle import comparing
from oracle.commands import Command
from oracle.comparing import Allowances, same_examples
from support.tries import tries

few_examples = settings(same_examples, max_examples=tries(6))


def agree(
    ours: int, theirs: int, protocol: int, commands: Sequence[Command], allowances: Allowances, databases: int = 1
) -> None:
    """Like `comparing.agree`, but ignore the final OBJECT ENCODING, whose names differ from those of Redis 7.0."""
    comparing.agree(ours, theirs, protocol, commands, allowances, databases, encodings=False)
