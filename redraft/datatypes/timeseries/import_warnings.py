"""The writes to time series that an import cannot replay exactly."""

from __future__ import annotations

_WITHOUT_TIME = (
    "the source's TS.INCRBY and TS.DECRBY have no TIMESTAMP, so their samples get the time of the import; "
    "import an RDB file, or stop those writes during a live import"
)
_LEFT_OUT = (
    "the selection leaves out writes to a time series, so its compactions get no further buckets even if they are "
    "selected; select a rule's source with its destination"
)


def warning_for(argv: list[bytes], is_selected: bool) -> str:
    """Implements `DataType.replay_warning`."""
    if not is_selected:
        return _LEFT_OUT
    if argv[0].upper() not in (b"TS.INCRBY", b"TS.DECRBY"):
        return ""
    words = [word.upper() for word in argv[3:]]
    has_time = b"TIMESTAMP" in words[:-1] and words[words.index(b"TIMESTAMP") + 1] != b"*"
    return "" if has_time else _WITHOUT_TIME
