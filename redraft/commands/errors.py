"""Shared error replies. Those that exist in Redis 7.0 match it exactly (shared.c, object.c, t_*.c)."""

from __future__ import annotations

from redraft.commands import absent
from redraft.error_codes import LEVEL_TOO_LOW
from redraft.errors import CommandError

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"
NO_SUCH_KEY = "ERR no such key"
SYNTAX = "ERR syntax error"
NOT_AN_INTEGER = "ERR value is not an integer or out of range"
NOT_A_FLOAT = "ERR value is not a valid float"
OUT_OF_RANGE = "ERR value is out of range"
MUST_BE_POSITIVE = "ERR value is out of range, must be positive"
INDEX_OUT_OF_RANGE = "ERR index out of range"
OFFSET_OUT_OF_RANGE = "ERR offset is out of range"
INCREMENT_OVERFLOW = "ERR increment or decrement would overflow"
INCREMENT_NAN_OR_INFINITY = "ERR increment would produce NaN or Infinity"
DECREMENT_OVERFLOW = "ERR decrement would overflow"
STRING_TOO_LONG = "ERR string exceeds maximum allowed size (proto-max-bulk-len)"
DB_INDEX_OUT_OF_RANGE = "ERR DB index is out of range"
SAME_OBJECT = "ERR source and destination objects are the same"
INVALID_CURSOR = "ERR invalid cursor"
TIMEOUT_NOT_A_FLOAT = "ERR timeout is not a float or out of range"
TIMEOUT_NEGATIVE = "ERR timeout is negative"
TIMEOUT_OUT_OF_RANGE = "ERR timeout is out of range"
UNBLOCKED_BY_CHANGE = "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
RETURNED = "TRYAGAIN a key of a shared batch is locked"
"""Between nodes, the reply to a call that the leader has not executed. The text is that of earlier releases."""
READ_ONLY = "READONLY You can't write against a read only replica."
UNBLOCKED = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
CLIENT_LEFT = "UNBLOCKED the client had disconnected before the command could start"
STREAM_GONE = "UNBLOCKED the stream key no longer exists"
GROUP_GONE = "NOGROUP the consumer group this client was blocked on no longer exists"
BAD_DATA = "ERR Bad data format"
BUSY_KEY = "BUSYKEY Target key name already exists."
TOO_MANY_CLIENTS = "ERR max number of clients reached"
NO_AUTH = "NOAUTH Authentication required."
WRONG_PASS = "WRONGPASS invalid username-password pair or user is disabled."
NOT_ENABLED = (
    'ERR {name} command not allowed. If the {option} option is set to "local", you can run it from a local connection,'
    " otherwise you need to set this option in the configuration file, and then restart the server."
)
OUT_OF_MEMORY = "OOM command not allowed when used memory > 'maxmemory'."
LOADING = "LOADING Redis is loading the dataset in memory"
NESTED_MULTI = "ERR MULTI calls can not be nested"
EXEC_WITHOUT_MULTI = "ERR EXEC without MULTI"
DISCARD_WITHOUT_MULTI = "ERR DISCARD without MULTI"
WATCH_INSIDE_MULTI = "ERR WATCH inside MULTI is not allowed"
EXEC_ABORT = "EXECABORT Transaction discarded because of previous errors."
CROSS_SLOT = "CROSSSLOT Keys in request don't hash to the same slot"
MONITORS = "ERR Replica can't interact with the keyspace"
"""For a client in MONITOR mode that calls a data command (Redis takes such a client for a replica)."""
SCRIPT_NOT_DEBUGGED = (
    "ERR the script was not run, because this connection asked for the Lua debugger, which is not supported: debug it"
    " against Redis, or send SCRIPT DEBUG NO to run it for real"
)
NOT_IN_MULTI = "ERR Command not allowed inside a transaction"
SUBSCRIBER_MODE = (
    "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this"
    " context"
)
PROTO_VERSION = "NOPROTO unsupported protocol version"
_OF_SLOTS = ("CROSSSLOT ", "CLUSTERDOWN ")
"""The prefixes of the errors for a command whose keys no node can serve, now or ever."""
SNAPSHOT_LOST = (
    "TRYAGAIN the search has lost its snapshot: a node failed, a replica moved, the index was dropped, "
    "or too much has changed"
)


def invalid_expire(command_name: bytes) -> CommandError:
    """The error for a TTL that is not positive or overflows."""
    return CommandError(f"ERR invalid expire time in '{command_name.decode('latin-1').lower()}' command")


def wrong_arity(command_name: str) -> CommandError:
    """The error for a wrong argument count. `command_name` is the full lower-case name (`client|kill`)."""
    return CommandError(wrong_arity_text(command_name))


def wrong_arity_text(command_name: str) -> str:
    """The text of `wrong_arity`."""
    return f"ERR wrong number of arguments for '{command_name}' command"


def newer_option(feature: str, level: int) -> CommandError:
    """Like `newer_command`, while applying an entry, which does not record the cluster's exact level."""
    return CommandError(f"ERR {LEVEL_TOO_LOW.message(command=feature, level=level, current='a lower level')}")


def newer_command(name: str, level: int, cluster_level: int) -> CommandError:
    """The error for a command above the cluster's feature level."""
    return CommandError(f"ERR {LEVEL_TOO_LOW.message(command=name, level=level, current=cluster_level)}")


def no_group(name: bytes, key: bytes) -> CommandError:
    """The XGROUP and XINFO error for a missing consumer group."""
    return CommandError(f"NOGROUP No such consumer group '{printable(name)}' for key name '{printable(key)}'")


def exec_aborted_by(error: CommandError) -> CommandError:
    """The error for a rejected EXEC (server.c, rejectCommand). Slot errors pass through unchanged, as for any other
    command (cluster.c, clusterRedirectClient)."""
    if error.text.startswith(_OF_SLOTS):
        return error
    return CommandError("EXECABORT Transaction discarded because of: " + error.text.removeprefix("ERR "))


def is_read_only(reply: object) -> bool:
    """Whether a reply is a fence's refusal, to which a script may have added its location."""
    return isinstance(reply, CommandError) and reply.text.startswith(READ_ONLY)


def exec_read_only() -> CommandError:
    """The reply to a transaction that a fence refuses."""
    return exec_aborted_by(CommandError(READ_ONLY))


def unknown_command(argv: list[bytes], *, as_redis_8: bool, reasons: dict[bytes, str] = absent.REASONS) -> CommandError:
    """The error for an unknown command. It shows the beginning of the arguments (server.c, processCommand), or says why
    one of Redis's commands is missing."""
    text = f"ERR unknown command '{printable(argv[0], 128)}'"
    if (reason := absent.explain(argv[0].lower(), reasons)) is not None:
        return CommandError(f"{text}: {reason}")
    if as_redis_8 and len(argv) == 1:
        return CommandError(text)
    shown = ""
    for arg in argv[1:]:
        shown += f"'{printable(arg, 128 - len(shown))}' "
        if len(shown) >= 128:
            break
    return CommandError(f"{text}, with args beginning with: {shown}")


def unknown_subcommand_text(container: str, argv: list[bytes]) -> str:
    """The error for a sub-command that its container, given by its lower-case name, does not have."""
    if (reason := absent.explain(b"|".join(argv[:2]).lower())) is not None:
        return f"ERR unknown subcommand '{printable(argv[1], 128)}': {reason}"
    return f"ERR unknown subcommand '{printable(argv[1], 128)}'. Try {container.upper()} HELP."


def wrong_subcommand(argv: list[bytes]) -> CommandError:
    """The error for invalid subcommand arguments (networking.c, addReplySubcommandSyntaxError)."""
    container, sub = argv[0].decode("latin-1").upper(), printable(argv[1], 128)
    return CommandError(f"ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {container} HELP.")


def printable(data: bytes, limit: int | None = None) -> str:
    """Format an argument for an error message, truncated at the first NUL or at `limit` bytes."""
    # Latin-1 carries every byte through to the encoder, which maps it back.
    return data[:limit].decode("latin-1").partition("\0")[0]
