"""A command's declaration: what Redis's COMMAND and COMMAND DOCS report, and what a node must know of it besides.

It is checked when it is made (`Command.__post_init__`), and serves whatever must know about a command without running
it: routing (write, read or session; key positions), arity errors, COMMAND, ACL categories, WATCH and the documentation.

Kinds. `DATA_WRITE` goes through the log; `DATA_READ` is executed on the shard's keyspace; `SESSION` concerns the
connection or the node and is executed by the node at once, in the client's order.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from redraft.commands.events import EventRule, read
from redraft.commands.joined import Joined
from redraft.commands.options import block_time_at
from redraft.commands.traits import (
    ALWAYS_ANSWERS,
    BLOCKS_BY_OPTION,
    BY_NODE,
    FOR_LEADER,
    MISSES,
    NEEDS_KEYS,
    NULL_TELLS,
    TRAITS,
    TRIED,
    WALKS_VALUES,
)
from redraft.errors import CommandError
from redraft.levels import FIRST

Reply = Any
"""A reply value, see `resp.reply`."""
Handler = Callable[[Any, list[bytes]], Reply]
RunHandler = Callable[[Any, list[list[bytes]]], "list[Reply] | None"]
KeyFinder = Callable[[list[bytes]], list[int]]
SecretFinder = Callable[[list[bytes]], Iterable[int]]
Strays = Callable[[list[bytes]], bool]
NoChange = Callable[["Callable[[bytes], Any]", list[bytes]], bool]
"""Takes a function that returns a key's value, and a call; returns whether the call would change nothing now."""
REDACTED = b"(redacted)"

FLAGS = (
    "write",
    "readonly",
    "denyoom",
    "admin",
    "pubsub",
    "noscript",
    "blocking",
    "loading",
    "stale",
    "skip_monitor",
    "skip_slowlog",
    "asking",
    "fast",
    "no_auth",
    "may_replicate",
    "no_mandatory_keys",
    "no_async_loading",
    "no_multi",
    "movablekeys",
    "allow_busy",
    "sentinel",
    "only_sentinel",
)
"""Flags in the order in which COMMAND INFO shows them (Redis 7.0, server.c)."""
_KNOWN_FLAGS = frozenset(FLAGS)
LONGEST_BITS = 64
"""No call takes 2**63 ns."""
REDIS_CATEGORIES = (
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
)


class Kind(enum.IntEnum):
    """Where a command is executed."""

    DATA_WRITE = 0
    DATA_READ = 1
    SESSION = 2


class Basis(enum.Enum):
    """Which data, besides its arguments, decide how much a write allocates."""

    TARGET = enum.auto()
    """At most the key that it extends."""
    SOURCES = enum.auto()
    """The keys that it copies from."""
    KEYSPACE = enum.auto()
    """Keys that it does not name."""
    RELOCATION = enum.auto()
    """None; but it moves data away from a key, so the applied state says nothing about the writes behind it."""


class Growth(NamedTuple):
    """How to estimate a write whose size is not bounded by its request (`commands.growth`)."""

    basis: Basis
    estimate: Callable[[Any, list[bytes]], int]
    applies: Callable[[list[bytes]], bool] | None = None
    """Whether a call stores anything; None if all do."""

    def bytes_for(self, context: Any, argv: list[bytes]) -> int:
        """What a call would allocate in the context's database now; 0 if it would fail."""
        try:
            return self.estimate(context, argv) if self.applies is None or self.applies(argv) else 0
        except CommandError:
            return 0


class KeyAccess(NamedTuple):
    """One use of keys: Redis's flags, and a note for people."""

    flags: list[str]
    note: str


@dataclass(eq=False)
class Command:
    """One command, or one sub-command of a container.

    `arity` counts the name (and the sub-command's); negative means "at least". `first_key`, `last_key` (negative: from
    the end) and `key_step` are Redis's legacy key positions; a command whose keys they cannot name gives `find_keys`.
    """

    name: str
    """Lower case, as in `client|kill`."""
    handler: Handler | None
    arity: int
    flags: frozenset[str]
    group: str
    since: str
    summary: str
    complexity: str = "O(1)"
    first_key: int = 0
    last_key: int = 0
    key_step: int = 0
    find_keys: KeyFinder | None = None
    key_access: str = ""
    """How keys are used, as Redis's key-spec flags: e.g. `RO access`, `RW update`, `OW update`, `RM delete`. Several
    uses are parted by `;`, and a note on one stands behind `:`."""
    categories: frozenset[str] = frozenset()
    tips: tuple[str, ...] = ()
    run: RunHandler | None = None
    """Executes several calls in a row at once, for the same replies in less time; returns None if it does not apply to
    them. For a tried command it may execute only the first few (`shard.speculation.Trial.begin_call`)."""
    level: int = FIRST
    """The feature level that introduced the command (`levels`)."""
    internal: bool = False
    """Whether only nodes may put the command into the log. To clients it does not exist."""
    enabled_by: str = ""
    """The option that lets clients call it: `yes`, `local` or `no` (Redis: allowProtectedAction)."""
    syntax: str = ""
    """Its arguments, as `commands.syntax` reads them."""
    history: str = ""
    """What else changed in which version of Redis: `2.4.0 Takes several keys; 7.0.0 …`. (A new argument has its
    version in `syntax`.)"""
    deprecated: str = ""
    """The version that deprecated the command, and its replacement: ``6.2.0 `LMOVE` …``."""
    traits: frozenset[str] = frozenset()
    """What a node must know of it (see `commands.traits`)."""
    joined: Joined | None = None
    """How calls in a row are logged."""
    events: EventRule = ""
    """The keyspace events of the keys that it changes (`commands.events`)."""
    secrets: SecretFinder | None = None
    """Finds the positions of passwords in a call: SLOWLOG and MONITOR hide them."""
    changes_nothing: NoChange | None = None
    """Of a write: whether a call changes nothing, so that it is executed as a read and costs no entry."""
    strays: Strays | None = None
    """Whether a call may look at keys that lie in other slots than those it names."""
    blind_argc: int = 0
    """With so many arguments it is a blind write: it replaces its first key, whatever that holds, and answers OK."""
    subcommands: dict[bytes, Command] = field(default_factory=dict)
    growth: Growth | None = None
    """Set for writes whose size is not bounded by their request."""
    keeps_reply: bool = field(init=False)
    """Whether the reply is exempt from the reply limit: it is for a node, or is the only copy of removed data."""
    kind: Kind = field(init=False)
    denies_oom: bool = field(init=False)
    may_change_nothing: bool = field(init=False)
    """Whether it writes, and may change nothing as things are."""
    reply_tells: bool = field(init=False)
    """Whether it reads one key, and a reply that is not null, empty or 0 means that the key exists."""
    null_tells: bool = field(init=False)
    """Whether, besides, a null reply means that the key does not exist."""
    looks: bool = field(init=False)
    """Whether it is a write that looks some of its keys up as a read does, which counts as a hit or a miss."""
    blocking: bool = field(init=False)
    """Whether it may wait for its keys (see `blocks`)."""
    tried: bool = field(init=False)
    """Whether the leader executes the command on trial (`shard.speculation`); set from its traits."""
    needs_leader: bool = field(init=False)
    """Whether it needs the leader: data commands do, and session commands with the trait `for_leader`."""
    goes_alone: bool = field(init=False)
    """Whether the router must look at each call: the command is a session command, may wait, runs a script, or
    walks through values."""
    is_light: bool = field(init=False)
    """Whether each call takes about as long as any other, and its reply is short, so that the calls of several clients
    may be passed on together. (SET is light only without options, since GET makes it answer the old value.)"""
    calls: int = 0
    """How often this node has executed it for a client. `nanoseconds` is the time that all these calls took."""
    passed_calls: int = 0
    """How often another node has executed it for a client of this one."""
    nanoseconds: int = 0
    took: list[int] = field(default_factory=lambda: [0] * LONGEST_BITS, repr=False)
    """How many calls took less than 2**b ns (and not less than half of that), by b; of calls in a row, their mean."""
    rejected_calls: int = 0
    failed_calls: int = 0

    def __post_init__(self) -> None:
        unknown = self.flags - _KNOWN_FLAGS
        if unknown:
            raise ValueError(f"{self.name}: unknown flags {sorted(unknown)}")
        if not self.traits <= TRAITS.keys():
            raise ValueError(f"{self.name}: unknown traits {sorted(self.traits - TRAITS.keys())}")
        if {"write", "readonly"} <= self.flags:
            raise ValueError(f"{self.name}: both write and readonly")
        if self.arity == 0:
            raise ValueError(f"{self.name}: arity 0")
        if isinstance(self.events, str) and self.events:
            read(self.events)
        if self.key_access and not (self.first_key or self.find_keys):
            raise ValueError(f"{self.name}: key access without keys")
        if BY_NODE in self.traits:
            self.kind = Kind.SESSION
        elif "write" in self.flags or TRIED in self.traits:
            self.kind = Kind.DATA_WRITE
        elif "readonly" in self.flags:
            # PFCOUNT: Redis calls it a read, though it keeps the count that it made in the value.
            self.kind = Kind.DATA_WRITE if self.key_access.startswith("RW") else Kind.DATA_READ
        else:
            self.kind = Kind.SESSION
        one_key = self.first_key > 0 and self.first_key == self.last_key and self.find_keys is None
        self.reply_tells = one_key and self.kind is Kind.DATA_READ and ALWAYS_ANSWERS not in self.traits
        self.null_tells = self.reply_tells and NULL_TELLS in self.traits
        reads = MISSES in self.traits or any({"RO", "variable_flags"} & {*access.flags} for access in self.accesses())
        self.looks = self.kind is Kind.DATA_WRITE and reads
        pops = "delete" in self.key_access and "denyoom" not in self.flags and self.group != "stream"
        self.keeps_reply = self.internal or pops
        self.denies_oom = "denyoom" in self.flags
        self.may_change_nothing = NEEDS_KEYS in self.traits or self.changes_nothing is not None
        self.blocking = "blocking" in self.flags and self.kind is not Kind.SESSION
        self.tried = TRIED in self.traits
        self.needs_leader = self.kind is not Kind.SESSION or FOR_LEADER in self.traits
        tells = any("access" in access.flags for access in self.accesses())
        self.is_light = (self.run is not None and not self.tried) or ("fast" in self.flags and not tells)
        may_take_long = self.tried or self.group == "scripting" or WALKS_VALUES in self.traits
        self.goes_alone = self.kind is Kind.SESSION or self.blocking or may_take_long

    def copy(self) -> Command:
        """The same declaration with counters of its own."""
        twin = object.__new__(Command)
        twin.__dict__.update(self.__dict__)  # to declare it anew would check it again
        twin.calls = twin.passed_calls = twin.nanoseconds = twin.rejected_calls = twin.failed_calls = 0
        twin.took = [0] * LONGEST_BITS
        twin.subcommands = {name: sub.copy() for name, sub in self.subcommands.items()}
        return twin

    def public_subcommands(self) -> list[Command]:
        """The sub-commands that clients may know of, in order of declaration."""
        return [sub for sub in self.subcommands.values() if not sub.internal]

    def accepts(self, argc: int) -> bool:
        """Whether the command may have `argc` arguments, its name included."""
        return argc == self.arity if self.arity > 0 else argc >= -self.arity

    def goes_with_others(self, argv: list[bytes]) -> bool:
        """Whether this call of a write may be executed, or passed on, together with those of other clients."""
        return self.is_light and (self.joined is None or len(argv) == -self.arity)

    def blocks(self, argv: list[bytes]) -> bool:
        """Whether this call may wait: XREAD and XREADGROUP do so with BLOCK only."""
        return self.blocking and (BLOCKS_BY_OPTION not in self.traits or block_time_at(argv) > 0)

    @property
    def has_keys(self) -> bool:
        """Whether a call may name keys. Some commands declare a shard channel in a key's position; that is no key."""
        return bool(self.first_key or self.find_keys) and self.key_access != "not_key"

    def accesses(self) -> list[KeyAccess]:
        """How its keys are used: an access for each of them, or for all."""
        uses = [use.partition(":") for use in self.key_access.split(";")] if self.key_access else []
        return [KeyAccess(flags.split(), note.strip()) for flags, _, note in uses]

    def key_positions(self, argv: list[bytes]) -> list[int]:
        """Indexes into `argv` of the keys. Raises CommandError where the arguments do not say (a bad numkeys)."""
        if self.find_keys is not None:
            return self.find_keys(argv)
        if not self.has_keys:
            return []
        last = self.last_key if self.last_key >= 0 else len(argv) + self.last_key
        return list(range(self.first_key, last + 1, self.key_step))

    def shown(self, argv: list[bytes]) -> list[bytes]:
        """The words of a call as SLOWLOG and MONITOR show them (Redis: redactClientCommandArgument)."""
        if self.secrets is None:
            return argv
        hidden = set(self.secrets(argv))
        return [REDACTED if position in hidden else word for position, word in enumerate(argv)]

    def acl_categories(self) -> list[str]:
        """The ACL categories in Redis's order, those that follow from flags included (as setImplicitACLCategories)."""
        found = set(self.categories)
        if "write" in self.flags:
            found.add("write")
        if "readonly" in self.flags and self.group != "scripting":
            found.add("read")
        if "admin" in self.flags:
            found |= {"admin", "dangerous"}
        if "pubsub" in self.flags:
            found.add("pubsub")
        found.add("fast" if "fast" in self.flags else "slow")
        if "blocking" in self.flags:
            found.add("blocking")
        return [category for category in REDIS_CATEGORIES if category in found]
