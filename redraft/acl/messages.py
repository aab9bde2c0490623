"""The error texts for a denied call. Redis words them differently in each context."""

from __future__ import annotations

from redraft.acl.permissions import Reason, Violation

_READ_ALL = "read all keys (%R~*), which this command requires"
_TOP_LEVEL = {
    Reason.COMMAND: "run the '{}' command",
    Reason.KEY: "access one of the keys used as arguments",
    Reason.CHANNEL: "access one of the channels used as arguments",
    Reason.ALL_KEYS: _READ_ALL,
}
_DRY_RUN = {**_TOP_LEVEL, Reason.KEY: "access the '{}' key", Reason.CHANNEL: "access the '{}' channel"}
_SCRIPT = {
    **_TOP_LEVEL,
    Reason.COMMAND: "run this command or subcommand",
    Reason.KEY: "access at least one of the keys mentioned in the command arguments",
    Reason.CHANNEL: "publish to the channel mentioned in the command",
}
_EXEC = {**_TOP_LEVEL, Reason.COMMAND: "execute the command or subcommand", Reason.KEY: "touch the specified keys"}


def _text(violation: Violation, start: str, endings: dict[Reason, str]) -> str:
    name = violation.name.decode("latin-1")
    if violation.reason is Reason.SORT_OPTION:
        return f"ERR {name} option of SORT denied due to insufficient ACL permissions."
    return f"{start} {endings[violation.reason].format(name)}"


def denial_text(violation: Violation) -> str:
    """The error for a client's command."""
    return _text(violation, "NOPERM this user has no permissions to", _TOP_LEVEL)


def script_denial_text(violation: Violation) -> str:
    """The error for a command that a script calls."""
    return _text(violation, "ERR The user executing the script can't", _SCRIPT)


def exec_denial_text(violation: Violation) -> str:
    """The error for a command that was allowed when MULTI queued it."""
    start = (
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call."
        " This command is no longer allowed for the following reason: no permission to"
    )
    return _text(violation, start, _EXEC)


def dry_run_text(violation: Violation) -> str:
    """The reply of ACL DRYRUN."""
    return _text(violation, "This user has no permissions to", _DRY_RUN)
