"""A call's footprint: the keys that it may read and write, whatever the data.

It follows from the key specs of the declaration. A command that uses other keys than it names, or uses them in another
database, also declares a `FootprintRule`. Without keys or a rule:

* A client's read covers the selected database, and an internal read all databases.
* A client's write covers all databases.
* An internal write covers nothing. It may change only what clients cannot see: expired data and other shards' slots.

Deleting an expired key is not a write. The blocked commands that a call unblocks have their own footprints.
"""

from __future__ import annotations

from redraft.commands.command import Command, Kind
from redraft.commands.scopes import ALL_DATABASES, Footprint, Scope
from redraft.errors import CommandError

NOTHING = Footprint()
_MERGEABLE = ("response_policy:agg_sum", "response_policy:all_succeeded")


def footprint(command: Command, argv: list[bytes], database: int) -> Footprint:
    """The footprint of a call with a valid argument count. It is empty if the call is too malformed to find its keys.

    A script has its declared keys and `ALL_DATABASES`, because only running it tells which others it uses.
    """
    reads_first, writes_first, reads_others, writes_others = command.key_modes
    if command.uses_first_key_only:
        only = ((database, argv[1]),)
        return Footprint(only if reads_first else (), only if writes_first else ())
    try:
        if command.has_keys:
            keys: list[Scope] = [(database, argv[at]) for at in command.key_positions(argv)]
            if command.has_inner_calls:
                keys.append(ALL_DATABASES)
            found = Footprint(
                keys[0 if reads_first else 1 : None if reads_others else 1],
                keys[0 if writes_first else 1 : None if writes_others else 1],
            )
        else:
            found = _without_keys(command, database)
        return found if command.footprint_rule is None else command.footprint_rule(found, argv, database)
    except CommandError:
        return NOTHING


def has_independent_keys(command: Command) -> bool:
    """Whether a call with several keys is equivalent to one call for each."""
    # MSETEX has the tips of MSET, but its condition covers all keys.
    if not command.has_keys or command.find_keys is not None or "request_policy:multi_shard" not in command.tips:
        return False
    return all(tip in _MERGEABLE for tip in command.tips if tip.startswith("response_policy"))


def _without_keys(command: Command, database: int) -> Footprint:
    if command.kind is Kind.DATA_READ:
        return Footprint(reads=[ALL_DATABASES if command.internal else (database, None)])
    if command.kind is Kind.SESSION or command.internal or command.is_scripting:
        return NOTHING
    return Footprint(writes=[ALL_DATABASES])
