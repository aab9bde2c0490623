"""Commands of which each shard executes its own part: MSET, DEL, KEYS, SCAN, SWAPDB and the like."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from random import Random

from redraft.commands import errors, expiry, parse
from redraft.commands.cluster_scan import parse_cluster_scan
from redraft.commands.command import Command, Reply
from redraft.commands.conditional_strings import parse_msetex
from redraft.commands.context import Context
from redraft.commands.key_scans import SCAN_BUDGET_KEYS
from redraft.commands.keys import dbsize, randomkey
from redraft.common import glob
from redraft.errors import CommandError
from redraft.keyspace.scan_index import FIRST_POSITION, POSITIONS
from redraft.sharding.transactions.multikey.shard_reads import internal_read
from redraft.sharding.transactions.prediction.calls import ShardCalls
from redraft.sharding.transactions.scan_pages import ScannedKeys, ScanOptions
from redraft.sharding.transactions.splitting import policy_of, split_by_keys


def checked(calls: ShardCalls, replies: list[Reply]) -> list[Reply]:
    """Return the replies, or raise the first error among them unless it may be a prediction."""
    for reply in replies:
        if isinstance(reply, CommandError) and not calls.is_predicting:
            raise reply
    return replies


def keys_by_shard(calls: ShardCalls, keys: Iterable[bytes]) -> dict[int, list[bytes]]:
    """Group the distinct keys by shard, in order."""
    groups: dict[int, list[bytes]] = {}
    for key in dict.fromkeys(keys):
        groups.setdefault(calls.shard_of(key), []).append(key)
    return groups


def split(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute a command whose keys are independent of each other."""
    divided = split_by_keys(command, argv, calls.shard_of)
    assert divided is not None
    replies = checked(calls, [calls.call(shard, database, part) for shard, part in divided[0]])
    if policy_of(command, "response_policy"):
        return _combine(command, replies)
    values = {part.shard_index: iter(reply) for part, reply in zip(divided[0], replies, strict=True)}
    return [next(values[calls.shard_of(argv[at])], None) for at in command.key_positions(argv)]


def msetnx(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute MSETNX as EXISTS and MSET."""
    if len(argv) % 2 == 0:
        raise errors.wrong_arity(command.name)
    exists = [b"EXISTS", *argv[1::2]]
    mset = [b"MSET", *argv[1:]]
    if split(calls, calls.table.lookup_logged(exists), exists, database):
        return 0
    split(calls, calls.table.lookup_logged(mset), mset, database)
    return 1


def msetex(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute one MSETEX per shard, if the condition holds in all of them."""
    keys, values, options, _ = parse_msetex(argv)
    parts: dict[int, list[bytes]] = {}
    for key, value in zip(keys, values, strict=True):
        parts.setdefault(calls.shard_of(key), []).extend((key, value))

    def write(shard: int) -> Reply:
        pairs = parts[shard]
        return calls.call(shard, database, [argv[0], b"%d" % (len(pairs) // 2), *pairs, *argv[2 + 2 * len(keys) :]])

    if options & (expiry.NX | expiry.XX):
        counts = checked(calls, [calls.call(shard, database, [b"EXISTS", *parts[shard][::2]]) for shard in parts])
        for shard, count in zip(parts, counts, strict=True):
            if count != (0 if options & expiry.NX else len(parts[shard]) // 2):
                return write(shard)  # it changes nothing, but reports an invalid time
    checked(calls, [write(shard) for shard in parts])
    return 1


def broadcast(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute a keyless command on every shard."""
    return _combine(command, _call_all(calls, argv, database))


def scan(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Scan every shard from the cursor, and return the first COUNT keys below the lowest position reached. Cursors are
    scan positions, as outside a transaction."""
    cursor = parse.cursor(argv[1], calls.table.follows_redis_8)
    start = cursor if FIRST_POSITION <= cursor < POSITIONS else FIRST_POSITION
    pages = _call_all(calls, [argv[0], b"%d" % start, *argv[2:]], database)
    end = min(int(reached) or POSITIONS for reached, _ in pages)
    found = ScannedKeys((key for _, keys in pages for key in keys), end)
    options = ScanOptions.of(argv)
    # As on one shard, a few keys with the pattern's prefix come in one reply.
    fits_one_reply = bool(glob.prefix(options.pattern)) and end == POSITIONS and len(found) <= SCAN_BUDGET_KEYS
    return list(found.take_page(len(found) if fits_one_reply else options.page_size))


def cluster_scan(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute CLUSTERSCAN as a `scan`."""
    call = parse_cluster_scan(argv)
    return call.reply(*scan(calls, command, call.scan_argv, database))


@internal_read("REDRAFT DRAW", 2, summary="Get a random key that depends only on the data and seed, and the key count")
def draw(context: Context, argv: list[bytes]) -> Reply:
    # A rollback rearranges the index's unmerged runs, so the next probe would draw a different key.
    context.db.prepare_repeatable_draws()
    return [randomkey(context, argv), dbsize(context, argv)]


def random_key(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Choose among the shards' random keys, weighted by the shards' sizes."""
    drawn = _call_all(calls, [b"REDRAFT", b"DRAW"], database)
    weights = {key: size for key, size in drawn if key is not None}
    random = Random(calls.next_seed())
    return random.choices([*weights], [*weights.values()])[0] if weights else None


def _call_all(calls: ShardCalls, argv: list[bytes], database: int) -> list[Reply]:
    return checked(calls, [calls.call(shard, database, argv) for shard in calls.all_shards()])


def _combine(command: Command, replies: list[Reply]) -> Reply:
    if policy_of(command, "response_policy") == "agg_sum":
        return sum(replies)
    return sorted(chain.from_iterable(replies)) if isinstance(replies[0], list) else replies[0]
