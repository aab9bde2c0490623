"""The error texts for a denied call. Redis words them differently in each context, and Redis 8 names the user."""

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
_ANONYMOUS = {Reason.KEY: "access a key", Reason.CHANNEL: "access a channel"}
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


def _user_lacks(user: bytes) -> str:
    return f"User {user.decode('latin-1')} has no permissions to"


def _redis_8_text(violation: Violation, user: bytes, prefix: str) -> str:
    if violation.reason in _ANONYMOUS:
        return _text(violation, f"{prefix} No permissions to", _ANONYMOUS)
    return _text(violation, f"{prefix} {_user_lacks(user)}", _TOP_LEVEL)


def denial_text(violation: Violation, user: bytes, *, as_redis_8: bool) -> str:
    """The error for a client's command."""
    if as_redis_8:
        return _redis_8_text(violation, user, "NOPERM")
    return _text(violation, "NOPERM this user has no permissions to", _TOP_LEVEL)


def script_denial_text(violation: Violation, user: bytes, *, as_redis_8: bool) -> str:
    """The error for a command that a script calls."""
    if as_redis_8:
        return _redis_8_text(violation, user, "ERR ACL failure in script:")
    return _text(violation, "ERR The user executing the script can't", _SCRIPT)


def exec_denial_text(violation: Violation) -> str:
    """The error for a command that was allowed when MULTI queued it."""
    start = (
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call."
        " This command is no longer allowed for the following reason: no permission to"
    )
    return _text(violation, start, _EXEC)


def dry_run_text(violation: Violation, user: bytes, *, as_redis_8: bool) -> str:
    """The reply of ACL DRYRUN."""
    return _text(violation, _user_lacks(user) if as_redis_8 else "This user has no permissions to", _DRY_RUN)
