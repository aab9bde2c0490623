"""Internal commands that nodes append to the log.

Clients can call only those with the `for_clients` trait, which the first release exposed (`CommandTable.lookup`). The
others could be abused, for example to unblock other clients.

In the log, a blocking command is preceded by a REDRAFT WAITER that assigns its token for REDRAFT UNBLOCK.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from itertools import filterfalse, islice

from redraft.commands import errors, parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.effect_buffer import TRANSLATION
from redraft.commands.effect_rules import Effect
from redraft.commands.field_expiry import remove_expired_fields
from redraft.commands.shared_effects import effects_of, record_newer_command
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.ids import MAX_DATABASES
from redraft.keyspace.expiry_index import START, Position
from redraft.levels import EVICTIONS, IDEMPOTENT_WRITES, KEY_LOCKS, OWNER_EXPIRY, SCRIPTS, STREAM_NODES
from redraft.resp.reply import NIL_ARRAY, OK, Status
from redraft.slots import key_slot
from redraft.values.thresholds import FIRST_FIELDS, Thresholds, fields_at

ALL_WAITS = 0
"""A token in `Context.served` that ends all waits started before a Raft term. Its reply is that term and the
tokens of the waits that stay, because a prepared transaction may serve them. Each other registered wait is also listed,
with its `Waiter` as the reply: it consumed nothing and can be retried."""
_ENDINGS = {
    b"TIMEOUT": NIL_ARRAY,
    b"ERROR": CommandError(errors.UNBLOCKED),
    b"CHANGE": CommandError(errors.UNBLOCKED_BY_CHANGE),
}

USAGES = {
    "BALANCE-LEADERS": "",
    "CHANGES": "<shard> FROM <index | $ | -> [COUNT <count>] [BLOCK <milliseconds>]",
    "CANCEL": "<move-id>",
    "CONFIGURE": "<name> <value> [<name> <value> ...]",
    "DIGEST": "[<shard-id>]",
    "FOUND": "<node-id> <id>=<host>:<port>[,...] <shards> <replicas>",
    "HELP": "",
    "INVITE": "<host>:<port>",
    "LEADERS": "",
    "LEAVE": "",
    "MEMBERS": "",
    "MERGE": "<shard-id> <other-shard-id> [FORCE]",
    "UNSPLIT": "<shard-id> [ALL] [FORCE]",
    "MOVE": "<slots> <shard-id>",
    "MOVES": "",
    "ONCE": "<name> <command> [<arg> ...]",
    "OVERVIEW": "",
    "PROMOTE": "<node-id>",
    "REAP": "<count>",
    "REBALANCE": "[PLAN]",
    "REMOVE": "<node-id>",
    "REPLACE": "<old-node-id> <new-node-id>",
    "REPLICAS": "<shard-id> <node-id> [<node-id> ...] [FORCE]",
    "SHARDS": "[ALL]",
    "SLOT-BYTES": "<first-slot> <last-slot>",
    "SLOT-KEYS": "<first-slot> <last-slot>",
    "SPLIT": "<shard-id> [AT <slot>|INTO <parts>] [AGAIN] [AFTER <move>]",
    "STANDBY": "FOLLOW <addresses> [DISCARD] | SWITCHOVER <addresses> [TIMEOUT <ms>] | PROMOTE | FENCE | DRAIN <ms>",
    "STATUS": "",
    "TABLE": "[<version>]",
    "THRESHOLDS": "<hash-entries> <hash-value> <intset-entries> <zset-entries> <zset-value>",
    "TRANSACTIONS": "",
    "TRANSFER": "<node-id>",
    "TRANSFER-SHARD": "<shard-id> <node-id>",
    "UNCONFIGURE": "<name> [<name> ...]",
    "VIEW": "",
}
"""Usage strings of the subcommands that HELP lists. The other subcommands are used only by nodes."""
container(
    "REDRAFT", -2, "movablekeys", group="server", since="7.0.0", acl="admin dangerous",
    summary="Commands specific to redraft", usages=USAGES,
)  # fmt: skip
_internal = partial(command, flags="write admin", group="server", since="7.0.0", internal=True)


def add_usage(subcommand: str, usage: str) -> None:
    """Make HELP list a subcommand that a data type declares."""
    USAGES[subcommand] = usage


@_internal(
    "REDRAFT REAP", 3, traits="for_clients", tips=("request_policy:all_shards", "response_policy:agg_sum"),
    summary="Delete expired keys and hash fields from the selected database", complexity="O(N) with N keys removed",
    effect=Effect.BY_HANDLER,
)  # fmt: skip
def reap(context: Context, argv: list[bytes]) -> int:
    return _reap(context, parse.positive(argv[2]), START, START)


@_internal(
    "REDRAFT REAP-FROM", 7, level=OWNER_EXPIRY, complexity="O(N) with N keys examined",
    summary="Like REAP, from a position among the keys and one among the hashes: <count> <ms> <key> <ms> <key>",
    effect=Effect.BY_HANDLER,
)  # fmt: skip
def reap_from(context: Context, argv: list[bytes]) -> int:
    return _reap(context, parse.positive(argv[2]), (parse.integer(argv[3]), argv[4]), (parse.integer(argv[5]), argv[6]))


@_internal(
    "REDRAFT REAP-UNLOCKED", -4, level=KEY_LOCKS, complexity="O(N) with N keys examined",
    summary="Like REAP or REAP-FROM, up to a deadline and except for prepared keys: <count> [<positions>] <ms>",
    effect=Effect.BY_HANDLER,
)  # fmt: skip
def reap_unlocked(context: Context, argv: list[bytes]) -> int:
    count, now_ms = parse.positive(argv[2]), context.now_ms
    starts = [(parse.integer(argv[at]), argv[at + 1]) for at in (3, 5)] if len(argv) > 7 else [START, START]
    locked = {key for number, key in context.keyspace.ledger.locked_keys().writes if number == context.database}
    context.now_ms = min(now_ms, parse.integer(argv[-1]))
    try:
        return _reap(context, count, starts[0], starts[1], locked)
    finally:
        context.now_ms = now_ms


def _reap(
    context: Context, limit: int, first_key: Position, first_hash: Position, locked: Collection[bytes] = ()
) -> int:
    """Run a cycle of active expiry. Keys in hidden slots count against `limit`, but only their owner removes them."""
    database, now_ms = context.db, context.now_ms
    context.keyspace.idempotency_records.delete_expired(now_ms, limit)
    if context.is_read_only:
        return 0
    hidden = context.keyspace.hidden() if context.level >= OWNER_EXPIRY else frozenset()
    if not (hidden or locked):
        return database.delete_expired(now_ms, limit) + remove_expired_fields(context, limit)
    due = filterfalse(locked.__contains__, database.due(now_ms, first_key))
    keys = [key for key in islice(due, limit) if not hidden or key_slot(key) not in hidden]
    for key in keys:
        database.delete_if_expired(key, now_ms)
    return len(keys) + remove_expired_fields(context, limit, first_hash, hidden, locked)


@_internal(
    "REDRAFT EVICT", -4, keys=(3, -1, 1), access="RM delete", level=EVICTIONS, events="e evicted",
    summary="Evict the given keys: all of them (ANY), or only those with a TTL (VOLATILE)",
    complexity="O(N) with N keys removed", effect=Effect.FINAL_STATE,
)  # fmt: skip
def evict(context: Context, argv: list[bytes]) -> int:
    keys = [] if context.is_read_only else argv[3:]
    if argv[2] == b"VOLATILE":
        keys = [key for key in keys if context.db.deadline(key) is not None]
    return sum([context.delete(key) for key in keys])


@_internal(
    "REDRAFT DATABASES", 3, traits="must_log",
    summary="Set the number of databases (logged by the leader when its configuration differs)", effect=Effect.NOTHING,
)  # fmt: skip
def databases(context: Context, argv: list[bytes]) -> Status:
    limit = parse.integer_in(argv[2], 1, MAX_DATABASES, errors.OUT_OF_RANGE)
    context.keyspace.set_limit(limit)
    return OK


@_internal(
    "REDRAFT THRESHOLDS", -2 - FIRST_FIELDS, traits="for_clients in_one_shard must_log",
    summary="Set the size limits of the compact encodings (logged by the leader when its configuration differs)",
    effect=Effect.NOTHING,
)  # fmt: skip
def thresholds(context: Context, argv: list[bytes]) -> Status:
    if len(argv) - 2 > len(fields_at(max(context.level, STREAM_NODES))):
        raise errors.wrong_arity("redraft|thresholds")
    context.keyspace.thresholds = Thresholds(*map(parse.positive, argv[2:]))
    return OK


@_internal(
    "REDRAFT WAITER", -3,
    summary="Set the waiter token and start time for the next command in the log entry",
    traits="names_waiter", effect=Effect.NOTHING,
)  # fmt: skip
def waiter(context: Context, argv: list[bytes]) -> Status:
    context.waiter_token = parse.positive(argv[2])
    context.waiter_began_ms = min(parse.positive(argv[3]), context.now_ms) if len(argv) > 3 else 0
    return OK


@_internal(
    "REDRAFT SCRIPT", 3, summary="Cache a script so that clients can call it by its SHA-1", level=SCRIPTS,
    effect=Effect.NOTHING, traits="adds_no_elements",
)  # fmt: skip
def script(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.library.add_script(argv[2])
    return OK


@_internal("REDRAFT FORGET", 2, summary="Empty the script cache", level=SCRIPTS, effect=Effect.NOTHING)
def forget(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.library.flush_scripts()
    return OK


def _record_library_change(context: Context, argv: list[bytes], reply: Reply) -> None:
    effects_of(context).library.append(argv)
    effects_of(context).needs |= TRANSLATION


@_internal(
    "REDRAFT FUNCTIONS", 4, summary="Load a function library: <name> <code>", level=SCRIPTS,
    effect=_record_library_change,
)  # fmt: skip
def functions(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.library.add_functions(argv[2].decode("latin-1"), argv[3])
    return OK


@_internal(
    "REDRAFT UNLOAD", -3, summary="Delete function libraries by name", level=SCRIPTS, effect=_record_library_change,
)  # fmt: skip
def unload(context: Context, argv: list[bytes]) -> Status:
    names = [name.decode("latin-1") for name in argv[2:]]
    context.keyspace.library.remove_functions(*names)
    return OK


@_internal(
    "REDRAFT RECEIPT", 5, level=IDEMPOTENT_WRITES,
    summary="Store the reply of an idempotent write: <key> <expiry-ms> <reply>", effect=record_newer_command,
    traits="adds_no_elements",
)  # fmt: skip
def receipt(context: Context, argv: list[bytes]) -> Status:
    _, _, record_key, until_ms, answer = argv
    context.keyspace.records_for_write().put(record_key, answer, keeps_deadline=False)
    context.keyspace.idempotency_records.set_deadline(record_key, parse.positive(until_ms))
    return OK


@_internal(
    "REDRAFT UNBLOCK", -3, traits="must_log",
    summary="Unblock a waiter by token with a timeout, an error or a retry, or ALL waiters from before a term",
    effect=Effect.NOTHING,
)  # fmt: skip
def unblock(context: Context, argv: list[bytes]) -> int:
    waiters = context.keyspace.waiters
    before: list[tuple[int, Reply]] = []
    replies: dict[int, Reply] = {}
    if argv[2] == b"ALL":
        locked = context.keyspace.ledger.locked_keys().names()
        kept = {each.token for key in locked & waiters.by_key.keys() for each in waiters.queued(key) if not each.local}
        before = [(ALL_WAITS, (parse.positive(argv[3]) if len(argv) > 3 else 0, sorted(kept)))]
        replies = {each.token: each for each in waiters.replicated() if each.token not in kept}
        ended = list(replies)
        reply: Reply = None
    else:
        ended = [token] if (token := parse.positive(argv[2])) in waiters.by_token else []
        reply = _ENDINGS.get(argv[3] if len(argv) > 3 else b"TIMEOUT", NIL_ARRAY)
        if argv[3:] == [b"RETRY"]:
            reply = waiters.by_token.get(token)
    for token in ended:
        context.keyspace.remove_waiter(token)
    context.served += [(token, replies.get(token, reply)) for token in ended] + before
    return len(ended)
