"""Internal commands, which nodes put into the log. Clients can call only those with the trait `for_clients`, which
the first release offered; the others would, for example, end other clients' waits (`CommandTable.lookup`).

A blocking command stands in the log behind a REDRAFT WAITER that names it, so that REDRAFT UNBLOCK can end its wait.
"""

from __future__ import annotations

from functools import partial

from redraft.commands import errors, parse
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.table import command, container
from redraft.errors import CommandError
from redraft.levels import EVICTIONS, RECEIPTS, SCRIPTS
from redraft.resp.reply import NIL_ARRAY, OK, Status
from redraft.values.thresholds import FIRST_FIELDS, Thresholds

MAX_DATABASES = 1 << 20

ALL_WAITS = 0
"""A token in `Context.served` that stands for all waits that began before a term; that term is in the reply's place.
Each wait that the keyspace knew is listed too, with its `Waiter` as the reply: it took nothing, and may begin again."""
_ENDINGS = {
    b"TIMEOUT": NIL_ARRAY,
    b"ERROR": CommandError(errors.UNBLOCKED),
    b"CHANGE": CommandError(errors.UNBLOCKED_BY_CHANGE),
}

USAGES = {
    "BALANCE-LEADERS": "",
    "CHANGES": "<shard> FROM <index | $ | -> [COUNT <count>] [BLOCK <milliseconds>]",
    "CANCEL": "<move-id>",
    "DIGEST": "",
    "FOUND": "<node-id> <id>=<host>:<port>[,...] <shards> <replicas>",
    "HELP": "",
    "INVITE": "<host>:<port>",
    "LEADERS": "",
    "LEAVE": "",
    "MEMBERS": "",
    "MERGE": "<shard-id> <other-shard-id>",
    "MOVE": "<slots> <shard-id>",
    "MOVES": "",
    "ONCE": "<name> <command> [<arg> ...]",
    "PROMOTE": "<node-id>",
    "REAP": "<count>",
    "REBALANCE": "[PLAN]",
    "REMOVE": "<node-id>",
    "REPLACE": "<old-node-id> <new-node-id>",
    "REPLICAS": "<shard-id> <node-id> [<node-id> ...]",
    "SHARDS": "",
    "SLOT-BYTES": "<first-slot> <last-slot>",
    "SLOT-KEYS": "<first-slot> <last-slot>",
    "SPLIT": "<shard-id> [AT <slot>|INTO <parts>] [AGAIN] [AFTER <move>]",
    "STATUS": "",
    "TABLE": "[<version>]",
    "THRESHOLDS": "<hash-entries> <hash-value> <intset-entries> <zset-entries> <zset-value>",
    "TRANSFER": "<node-id>",
    "VIEW": "",
}
"""The arguments of the sub-commands that HELP lists. The others are for nodes, which send them or log them."""
container(
    "REDRAFT", -2, "movablekeys", group="server", since="7.0.0", acl="admin dangerous",
    summary="What only redraft has", usages=USAGES,
)  # fmt: skip
_word = partial(command, flags="write admin", group="server", since="7.0.0", internal=True)


@_word(
    "REDRAFT REAP", 3, traits="for_clients", tips=("request_policy:all_shards", "response_policy:agg_sum"),
    summary="Remove keys of the selected database whose time to live is over", complexity="O(N) with N keys removed",
)  # fmt: skip
def reap(context: Context, argv: list[bytes]) -> int:
    limit = parse.positive(argv[2])
    context.keyspace.receipts.reap(context.now_ms, limit)
    return context.db.reap(context.now_ms, limit)


@_word(
    "REDRAFT EVICT", -4, keys=(3, -1, 1), access="RM delete", level=EVICTIONS, events="e evicted",
    summary="Remove keys to make room: ANY of them, or of those that have a time to live (VOLATILE)",
    complexity="O(N) with N keys removed",
)  # fmt: skip
def evict(context: Context, argv: list[bytes]) -> int:
    keys = argv[3:]
    if argv[2] == b"VOLATILE":
        keys = [key for key in keys if context.db.deadline(key) is not None]
    return sum([context.delete(key) for key in keys])


@_word(
    "REDRAFT DATABASES", 3,
    summary="Let commands name so many databases (the leader does it when its configuration says another number)",
)  # fmt: skip
def databases(context: Context, argv: list[bytes]) -> Status:
    limit = parse.integer_in(argv[2], 1, MAX_DATABASES, errors.OUT_OF_RANGE)
    context.keyspace.set_limit(limit)
    return OK


@_word(
    "REDRAFT THRESHOLDS", -2 - FIRST_FIELDS, traits="for_clients in_one_shard",
    summary="Up to which sizes collections have their smaller encodings (the leader does it when its configuration"
    " says otherwise)",
)  # fmt: skip
def thresholds(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.thresholds = Thresholds(*map(parse.positive, argv[2:]))
    return OK


@_word(
    "REDRAFT WAITER", -3,
    summary="Name the wait of the next command of the same log entry, if it blocks, and say since when it lasts",
    traits="names_waiter",
)  # fmt: skip
def waiter(context: Context, argv: list[bytes]) -> Status:
    context.waiter_token = parse.positive(argv[2])
    context.waiter_began_ms = min(parse.positive(argv[3]), context.now_ms) if len(argv) > 3 else 0
    return OK


@_word("REDRAFT SCRIPT", 3, summary="Remember a script, so that clients can call it by its SHA-1", level=SCRIPTS)
def script(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.library.add_script(argv[2])
    return OK


@_word("REDRAFT FORGET", 2, summary="Forget all scripts", level=SCRIPTS)
def forget(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.library.flush_scripts()
    return OK


@_word("REDRAFT FUNCTIONS", 4, summary="Load a library of functions: its name, and its code", level=SCRIPTS)
def functions(context: Context, argv: list[bytes]) -> Status:
    context.keyspace.library.add_functions(argv[2].decode("latin-1"), argv[3])
    return OK


@_word("REDRAFT UNLOAD", -3, summary="Delete libraries of functions, by their names", level=SCRIPTS)
def unload(context: Context, argv: list[bytes]) -> Status:
    names = [name.decode("latin-1") for name in argv[2:]]
    context.keyspace.library.remove_functions(*names)
    return OK


@_word(
    "REDRAFT RECEIPT", 5, level=RECEIPTS,
    summary="Remember until a time what a write with a name was answered, so that it is not done again",
)  # fmt: skip
def receipt(context: Context, argv: list[bytes]) -> Status:
    _, _, place, until_ms, answer = argv
    context.keyspace.receipts.put(place, answer, keeps_deadline=False)
    context.keyspace.receipts.set_deadline(place, parse.positive(until_ms))
    return OK


@_word(
    "REDRAFT UNBLOCK", -3,
    summary="End a wait, by its name, as if its time were over or with an error; or ALL that began before a term",
)  # fmt: skip
def unblock(context: Context, argv: list[bytes]) -> int:
    waiters = context.keyspace.waiters
    before: list[tuple[int, Reply]] = []
    replies: dict[int, Reply] = {}
    if argv[2] == b"ALL":
        before = [(ALL_WAITS, parse.positive(argv[3]) if len(argv) > 3 else 0)]
        replies = {each.token: each for each in waiters.replicated()}
        ended = list(replies)
        reply: Reply = None
    else:
        ended = [token] if (token := parse.positive(argv[2])) in waiters.by_token else []
        reply = _ENDINGS.get(argv[3] if len(argv) > 3 else b"TIMEOUT", NIL_ARRAY)
    for token in ended:
        context.keyspace.remove_waiter(token)
    context.served += [(token, replies.get(token, reply)) for token in ended] + before
    return len(ended)
