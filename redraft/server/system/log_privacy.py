"""`hide-user-data-from-log`. Log lines omit command arguments, but an unexpected exception may quote one."""

from __future__ import annotations

import logging

from redraft.common.addresses import REDACTED
from redraft.config.settings import Settings


class UserDataFilter(logging.Filter):
    """Drops the message and the causes of a logged exception, and keeps its type's name and its stack."""

    def __init__(self, settings: Settings) -> None:
        super().__init__()
        self._settings = settings

    def filter(self, record: logging.LogRecord) -> bool:
        """Redact the record in place."""
        if self._settings.hide_user_data_from_log and record.exc_info:
            _, error, stack = record.exc_info
            record.exc_info = Exception, Exception(f"{type(error).__name__}: {REDACTED}"), stack
            record.exc_text = None
        return True
