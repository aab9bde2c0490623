"""Declares the TS commands, and finds and creates their series."""

from __future__ import annotations

from functools import partial

from redraft.commands.context import Context
from redraft.commands.table import command
from redraft.datatypes.timeseries import errors
from redraft.datatypes.timeseries.series import Header, Series
from redraft.errors import CommandError
from redraft.levels import MODULE_TYPES

series_command = partial(command, group="timeseries", since="8.0.0", acl="timeseries", level=MODULE_TYPES)
internal_command = partial(command, group="server", since="8.0.0", internal=True, level=MODULE_TYPES)


def existing(context: Context, key: bytes) -> Series:
    """The series at a key. Raises CommandError if there is none."""
    value = context.get(key)
    if isinstance(value, Series):
        return value
    raise CommandError(errors.NO_KEY if value is None else errors.WRONG_TYPE)


def create(context: Context, key: bytes, header: Header) -> Series:
    """Store an empty series at a key that does not exist."""
    header.key = key
    series = Series(header)
    context.db.delete_if_expired(key, context.now_ms)
    context.db.put(key, series)
    return series
