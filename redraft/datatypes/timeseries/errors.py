"""The error texts that several modules use. They are Redis's, since clients compare them."""

from __future__ import annotations

from redraft.commands import errors
from redraft.errors import CommandError

PREFIX = "ERR TSDB: "
WRONG_TYPE = f"ERR {errors.WRONG_TYPE}"
NO_KEY = PREFIX + "the key does not exist"
NO_RULE = PREFIX + "compaction rule does not exist"
SOURCE_HAS_SOURCE = PREFIX + "the source key already has a source rule"
DESTINATION_HAS_RULE = PREFIX + "the destination key already has a dst rule"
DESTINATION_HAS_SOURCE = PREFIX + "the destination key already has a src rule"


def failure(text: str) -> CommandError:
    """An error with the module's usual prefix."""
    return CommandError(PREFIX + text)
