"""Command declarations: the metadata reported by COMMAND and COMMAND DOCS, plus what a node needs for dispatch.

A declaration is validated on construction. It drives routing, key extraction, arity checks, ACL categories, WATCH and
the documentation.

There are three kinds of command. `DATA_WRITE` goes through the log. `DATA_READ` runs directly on the shard's keyspace.
`SESSION` acts on the connection or the node, and runs locally in the client's order.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from redraft.commands.effect_rules import EffectRule
from redraft.commands.events import EventRule, read
from redraft.commands.joined import Joined
from redraft.commands.links import Links
from redraft.commands.modules import module_categories
from redraft.commands.options import block_time_at
from redraft.commands.scopes import Footprint
from redraft.commands.statistics import CommandStatistics
from redraft.commands.traits import (
    BEGINS_QUEUE,
    BLOCKS_BY_OPTION,
    BY_NODE,
    COORDINATED,
    CROSS_DATABASE,
    EXECUTES_QUEUE,
    FOR_LEADER,
    LIGHT,
    MISSES,
    NEEDS_KEYS,
    NO_TOUCH,
    NULL_IS_MISS,
    OPAQUE_REPLY,
    SPECULATIVE,
    TRAITS,
    WALKS_VALUES,
)
from redraft.errors import CommandError
from redraft.keyspace.key_set import KeySet
from redraft.levels import FIRST

Reply = Any
"""A reply value, see `resp.reply`."""
Handler = Callable[[Any, list[bytes]], Reply]
RunHandler = Callable[[Any, list[list[bytes]]], "list[Reply] | None"]
KeyFinder = Callable[[list[bytes]], list[int]]
SecretFinder = Callable[[list[bytes]], Iterable[int]]
ScriptRewrite = Callable[[list[bytes], Callable[[bytes], bytes | None]], list[bytes]]
CrossSlotCheck = Callable[[list[bytes]], bool]
FootprintRule = Callable[[Footprint, list[bytes], int], Footprint]
"""Takes the footprint that the key specs imply, the call and its database; returns the actual footprint. May raise
CommandError if the handler would fail before it accesses any key."""
LockRule = Callable[[list[bytes]], KeySet]
NoopCheck = Callable[["Callable[[bytes], Any]", list[bytes]], bool]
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
CORE_CATEGORIES = (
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
"""The ACL categories of Redis without its modules, in the order of ACL CAT."""


def all_categories() -> list[str]:
    """Every ACL category, in the order of ACL CAT."""
    return [*CORE_CATEGORIES, *module_categories()]


class Kind(enum.IntEnum):
    """Where a command is executed."""

    DATA_WRITE = 0
    DATA_READ = 1
    SESSION = 2


class Role(enum.Enum):
    """What a command does among mixed calls (`shard.mixed`)."""

    READ = enum.auto()
    WRITE = enum.auto()
    BEGIN = enum.auto()
    """Begins a transaction."""
    END = enum.auto()
    """Executes a transaction."""


class Basis(enum.Enum):
    """Which data, besides its arguments, decide how much a write allocates."""

    TARGET = enum.auto()
    """At most the key that it extends."""
    PARAMETERS = enum.auto()
    """The parameters of the value that it adds to, such as the rate at which a filter grows."""
    RARE = enum.auto()
    """Like `PARAMETERS`, but few values make the write allocate much. If an unapplied write may replace its value, it
    is still logged as usual while `Growth.max_bytes` fits."""
    SOURCES = enum.auto()
    """The keys that it copies from."""
    KEYSPACE = enum.auto()
    """Keys that it does not name."""
    RELOCATION = enum.auto()
    """None, but the write moves data out of a key, so later writes cannot be estimated from the applied state."""
    LINKS = enum.auto()
    """None. The write has a growth only so that the leader checks it for links (`commands.links`)."""


ALLOCATES_LITTLE = (Basis.RELOCATION, Basis.LINKS, Basis.RARE)
"""The bases whose writes are executed and coordinated like those without a growth. Only their admission differs."""
UNCHECKED_PAGED_BYTES = 8 << 20
"""A write may always hold this much of paged values, since a full node must accept the removals that free memory."""


class RefusedWriteError(CommandError):
    """The error of a write that must not reach the log, such as one that asks for an absurd size.

    If a write's estimate raises it, the leader executes the write speculatively, and logs it only if it succeeds.
    The client gets the handler's reply.
    """

    size_bytes = 0
    """What the write itself allocates."""


class UnknownGrowthError(RefusedWriteError):
    """Raised by the estimate of a valid write after which later writes cannot be estimated from the applied state.
    Speculation then measures them all."""

    def __init__(self, size_bytes: int) -> None:
        super().__init__("ERR later writes may allocate more than their estimates")
        self.size_bytes = size_bytes


class Growth(NamedTuple):
    """How to estimate a write whose size is not bounded by its request (`commands.growth`)."""

    basis: Basis
    estimate: Callable[[Any, list[bytes]], int]
    applies: Callable[[list[bytes]], bool] | None = None
    """Whether a call stores anything; None if all do."""
    paged: Callable[[Any, list[bytes]], int] | None = None
    """Estimates what a call holds of paged values (`commands.page_growth`)."""
    redirects: bool = False
    """Whether later writes may find another paged value, or another part of one, than in the applied state."""
    is_bounded: Callable[[list[bytes]], bool] = lambda _: False
    """Whether a call holds about a page for each argument at most, whatever value it finds."""
    replaces_key: bool = False
    """Whether the write may put the whole value of one key under another."""
    max_bytes: Callable[[list[bytes]], int] = lambda _: 0
    """For `Basis.RARE`: the most that a call allocates, whatever value it finds."""

    def bytes_for(self, context: Any, argv: list[bytes]) -> int:
        """What a call would allocate in the context's database now; 0 if it would fail."""
        size = self.paged_bytes(context, argv)
        try:
            return size if size > UNCHECKED_PAGED_BYTES else self.stored_bytes(context, argv)
        except RefusedWriteError as error:
            return error.size_bytes

    def paged_bytes(self, context: Any, argv: list[bytes]) -> int:
        """Like `bytes_for`, by `paged` alone."""
        try:
            return 0 if self.paged is None else self.paged(context, argv)
        except CommandError:
            return 0

    def stored_bytes(self, context: Any, argv: list[bytes]) -> int:
        """Like `bytes_for`, by `estimate` alone. Raises RefusedWriteError."""
        try:
            return self.estimate(context, argv) if self.applies is None or self.applies(argv) else 0
        except RefusedWriteError:
            raise
        except CommandError:
            return 0


class PageGrowth(NamedTuple):
    """How to estimate what a write holds in memory of a paged value (`commands.page_growth`)."""

    estimate: Callable[[Any, list[bytes]], int] | None
    """Becomes `Growth.paged`. None for a write that only redirects later ones (`Growth.redirects`)."""
    is_bounded: Callable[[list[bytes]], bool] = lambda _: False
    """Becomes `Growth.is_bounded`."""
    of_strings: bool = False
    """Whether the estimate concerns only paged strings. Those estimates are turned on separately, because their
    commands are frequent and few nodes have such a string."""


class KeyAccess(NamedTuple):
    """The Redis key-spec flags of one key access, with a human-readable note."""

    flags: list[str]
    note: str


@dataclass(eq=False)
class Command:
    """The declaration of a command or subcommand.

    `arity` includes the command and subcommand names; a negative value is a minimum. `first_key`, `last_key` (negative
    counts from the end) and `key_step` are Redis's legacy key positions. A command with movable keys provides
    `find_keys`.
    """

    name: str
    """The full lower-case name, such as `client|kill`."""
    handler: Handler | None
    arity: int
    flags: frozenset[str]
    group: str
    since: str
    """The version of Redis or Valkey that added the command. Give `7.0.0` for a new one that neither has."""
    summary: str
    complexity: str = "O(1)"
    first_key: int = 0
    last_key: int = 0
    key_step: int = 0
    find_keys: KeyFinder | None = None
    key_access: str = ""
    """Redis key-spec flags, such as `RO access` or `OW update`. Specs are separated by `;`, and each may be followed by
    `:` and a note."""
    categories: frozenset[str] = frozenset()
    tips: tuple[str, ...] = ()
    run: RunHandler | None = None
    """Fast path for a run of calls: returns the same replies, or None if it does not apply. For a speculative command
    it may execute only a prefix (`shard.speculation.Speculator.begin_call`)."""
    level: int = FIRST
    """The feature level that introduced the command (`levels`)."""
    internal: bool = False
    """Whether only nodes may log the command. It is hidden from clients."""
    enabled_by: str = ""
    """The option whose value (`yes`, `local` or `no`) gates the command (Redis: allowProtectedAction)."""
    syntax: str = ""
    """The argument syntax, in the notation of `commands.syntax`."""
    history: str = ""
    """Behavior changes by Redis version: `2.4.0 Takes several keys; 7.0.0 …`. New arguments are versioned in `syntax`
    instead."""
    deprecated: str = ""
    """The version that deprecated the command, and its replacement: ``6.2.0 `LMOVE` …``."""
    traits: frozenset[str] = frozenset()
    """Dispatch properties beyond Redis's flags (see `commands.traits`)."""
    joined: Joined | None = None
    """How to coalesce a run of calls into one logged command."""
    events: EventRule = ""
    """The keyspace events of the keys that it changes (`commands.events`)."""
    secrets: SecretFinder | None = None
    """Finds the positions of passwords in a call: SLOWLOG and MONITOR hide them."""
    is_noop: NoopCheck | None = None
    """Detects no-op calls of a write, which are executed as reads and not logged."""
    may_cross_slots: CrossSlotCheck | None = None
    """Detects calls that may access keys outside the slots of their declared keys."""
    blind_argc: int = 0
    """The argument count at which the command is a blind write: it overwrites its first key and replies OK."""
    in_script: ScriptRewrite | None = None
    """Rewrites a call whose result differs in scripts, given a function that returns the type of its key."""
    footprint_rule: FootprintRule | None = None
    """Set if the key specs do not describe what a call accesses (`commands.footprint`)."""
    lock_rule: LockRule | None = None
    """Set if a call needs other locks than its footprint implies (`commands.lock_keys`)."""
    subcommands: dict[bytes, Command] = field(default_factory=dict)
    growth: Growth | None = None
    """Set for writes whose size is not bounded by their request."""
    page_growth: PageGrowth | None = None
    """Set for writes that may hold much of a paged value in memory."""
    effect: EffectRule | None = None
    """How a logged write is recorded for followers (`commands.effect_rules`)."""
    links: Links | None = None
    """Set if a call may follow links to keys that it does not name, or may give links to a key (`commands.links`)."""
    speculative_form: Command | None = field(default=None, repr=False)
    """What stands for a call that may have to follow links (`node.scripts.linked_calls`), once one did."""
    looked_up: Callable[[list[bytes]], list[bytes]] = field(default=lambda _: [], repr=False)
    """Returns the keys of a call that count as keyspace hits or misses (`commands.key_uses`)."""
    keeps_reply: bool = field(init=False)
    """Whether the reply is exempt from the reply limit: it is for a node, or is the only copy of removed data."""
    kind: Kind = field(init=False)
    denies_oom: bool = field(init=False)
    may_be_noop: bool = field(init=False)
    """Whether the command is a write whose no-op calls can be detected in advance."""
    reply_implies_hit: bool = field(init=False)
    """Whether the command reads one key, and any reply other than null, empty or 0 implies that the key exists."""
    null_is_miss: bool = field(init=False)
    """Whether `reply_implies_hit` holds and a null reply also implies that the key is missing."""
    counts_lookups: bool = field(init=False)
    """Whether the command is a write whose key lookups count as keyspace hits and misses."""
    key_modes: tuple[bool, bool, bool, bool] = field(init=False)
    """Whether the first key is read, whether it is written, and the same for the other keys."""
    uses_first_key_only: bool = field(init=False)
    """Whether the footprint is just `argv[1]`, in the selected database."""
    uses_one_slot: bool = field(init=False)
    """Whether every call needs only the slot of `argv[first_key]`."""
    is_scripting: bool = field(init=False)
    """Whether the command runs or manages scripts or functions."""
    runs_script: bool = field(init=False)
    """Whether it is a form of EVAL or FCALL."""
    has_inner_calls: bool = field(init=False)
    """Whether the command may execute other commands, as a script does."""
    touches_keys: bool = field(init=False)
    """Whether a call counts as an access to its keys. For a script, the commands that it calls count instead."""
    touches_first_key: bool = field(init=False)
    """Whether `touches_keys` holds and the only key accessed is `argv[1]`, in the selected database."""
    blocking: bool = field(init=False)
    """Whether the command can block on keys (see `blocks`)."""
    is_speculative: bool = field(init=False)
    """Whether the leader executes the command speculatively (`shard.speculation`)."""
    is_coordinated: bool = field(init=False)
    """Whether it has the trait `coordinated`."""
    needs_leader: bool = field(init=False)
    """True for data commands, and for session commands with the `for_leader` trait."""
    is_unbatched: bool = field(init=False)
    """Whether calls must be dispatched one at a time: true for session commands, blocking commands, scripts, and writes
    that traverse whole values."""
    role: Role | None = field(init=False)
    """None if the command cannot be among mixed calls."""
    is_light: bool = field(init=False)
    """Whether calls have a uniform cost and short replies, so that they can be batched across clients. For the
    exception see `is_batchable`."""
    statistics: CommandStatistics = field(default_factory=CommandStatistics, repr=False)
    """The counters of the node whose table has this copy of the declaration."""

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
        if self.links is not None and "write" in self.flags and self.growth is None and SPECULATIVE not in self.traits:
            raise ValueError(f"{self.name}: a write with links needs a growth")
        if BY_NODE in self.traits:
            self.kind = Kind.SESSION
        elif "write" in self.flags or SPECULATIVE in self.traits:
            self.kind = Kind.DATA_WRITE
        elif "readonly" in self.flags:
            # Redis flags PFCOUNT as read-only, although it caches the cardinality in the value.
            self.kind = Kind.DATA_WRITE if self.key_access.startswith("RW") else Kind.DATA_READ
        else:
            self.kind = Kind.SESSION
        one_key = self.first_key > 0 and self.first_key == self.last_key and self.find_keys is None
        self.reply_implies_hit = (
            one_key and self.kind is Kind.DATA_READ and not (OPAQUE_REPLY in self.traits or self.internal)
        )
        self.null_is_miss = self.reply_implies_hit and NULL_IS_MISS in self.traits
        reads = MISSES in self.traits or any({"RO", "variable_flags"} & {*access.flags} for access in self.accesses())
        self.counts_lookups = self.kind is Kind.DATA_WRITE and reads
        pops = "delete" in self.key_access and "denyoom" not in self.flags and self.group != "stream"
        self.keeps_reply = self.internal or pops
        self.denies_oom = "denyoom" in self.flags
        self.may_be_noop = NEEDS_KEYS in self.traits or self.is_noop is not None
        self.blocking = "blocking" in self.flags and self.kind is not Kind.SESSION
        self.is_speculative = SPECULATIVE in self.traits
        self.is_coordinated = COORDINATED in self.traits
        self.key_modes = self._key_modes()
        self.uses_first_key_only = self.has_keys and one_key and self.first_key == 1 and self.footprint_rule is None
        self.uses_one_slot = one_key and self.may_cross_slots is None
        self.is_scripting = self.group == "scripting"
        self.runs_script = self.is_scripting and self.has_keys
        self.has_inner_calls = self.is_speculative or self.is_scripting
        self.touches_keys = self.has_keys and NO_TOUCH not in self.traits and not self.has_inner_calls
        self.touches_first_key = (
            self.touches_keys and one_key and self.first_key == 1 and CROSS_DATABASE not in self.traits
        )
        self.needs_leader = self.kind is not Kind.SESSION or FOR_LEADER in self.traits
        returns_data = any("access" in access.flags for access in self.accesses())
        writes_in_bulk = self.run is not None and self.kind is Kind.DATA_WRITE and not self.is_speculative
        self.is_light = writes_in_bulk or LIGHT in self.traits or ("fast" in self.flags and not returns_data)
        may_take_long = self.has_inner_calls or self.is_coordinated or WALKS_VALUES in self.traits
        self.is_unbatched = self.kind is Kind.SESSION or self.blocking or may_take_long
        if self.has_keys and not (self.is_unbatched or self.internal):
            self.role = Role.READ if self.kind is Kind.DATA_READ else Role.WRITE
        else:
            self.role = (
                Role.BEGIN if BEGINS_QUEUE in self.traits else Role.END if EXECUTES_QUEUE in self.traits else None
            )

    def _key_modes(self) -> tuple[bool, bool, bool, bool]:
        modes = [access.flags[0] for access in self.accesses()] or ["RO"]
        first, others = modes[0], modes[-1]
        if self.kind is Kind.DATA_WRITE and first == others == "RO":  # Redis flags XREADGROUP's streams as read-only
            first = others = "RW"
        return first in ("RO", "RW"), first != "RO", others in ("RO", "RW"), others != "RO"

    def copy(self) -> Command:
        """Copy the declaration, with fresh statistics."""
        clone = object.__new__(Command)
        clone.__dict__.update(self.__dict__)  # the constructor would validate it again
        clone.statistics = CommandStatistics()
        clone.speculative_form = None
        clone.subcommands = {name: sub.copy() for name, sub in self.subcommands.items()}
        return clone

    def public_subcommands(self) -> list[Command]:
        """The subcommands visible to clients, in declaration order."""
        return [sub for sub in self.subcommands.values() if not sub.internal]

    def accepts(self, argc: int) -> bool:
        """Whether the command may have `argc` arguments, its name included."""
        return argc == self.arity if self.arity > 0 else argc >= -self.arity

    def is_batchable(self, argv: list[bytes]) -> bool:
        """Whether this call can be executed or forwarded in a batch with other clients' writes. SET's GET option rules
        that out, because it returns the old value."""
        if self.joined is None or len(argv) == -self.arity:
            return self.is_light
        return b"GET" not in map(bytes.upper, argv[-self.arity :])

    def is_run_batchable(self, argvs: list[list[bytes]]) -> bool:
        """Whether `is_batchable` holds for all these calls."""
        if self.joined is None or (len(argvs[0]) if len(argvs) == 1 else max(map(len, argvs))) == -self.arity:
            return self.is_light
        return all(map(self.is_batchable, argvs))

    def blocks(self, argv: list[bytes]) -> bool:
        """Whether this call can block. XREAD and XREADGROUP block only with the BLOCK option."""
        return self.blocking and (BLOCKS_BY_OPTION not in self.traits or block_time_at(argv) > 0)

    @property
    def has_keys(self) -> bool:
        """Whether the command takes keys. A shard channel declared in a key position does not count."""
        return bool(self.first_key or self.find_keys) and self.key_access != "not_key"

    def accesses(self) -> list[KeyAccess]:
        """Parse `key_access` into one access per key, or a single one for all keys."""
        uses = [use.partition(":") for use in self.key_access.split(";")] if self.key_access else []
        return [KeyAccess(flags.split(), note.strip()) for flags, _, note in uses]

    def key_positions(self, argv: list[bytes]) -> list[int]:
        """The indexes of the keys in `argv`. Raises CommandError for malformed arguments, such as a bad numkeys."""
        if self.find_keys is not None:
            return self.find_keys(argv)
        if not self.has_keys:
            return []
        last = self.last_key if self.last_key >= 0 else len(argv) + self.last_key
        return list(range(self.first_key, last + 1, self.key_step))

    def redacted(self, argv: list[bytes]) -> list[bytes]:
        """The arguments with secrets redacted, for SLOWLOG and MONITOR (Redis: redactClientCommandArgument)."""
        if self.secrets is None:
            return argv
        hidden = set(self.secrets(argv))
        return [REDACTED if position in hidden else word for position, word in enumerate(argv)]

    def acl_categories(self) -> list[str]:
        """The ACL categories in Redis's order, those that follow from flags included (as setImplicitACLCategories)."""
        found = set(self.categories)
        if "write" in self.flags:
            found.add("write")
        if "readonly" in self.flags and not self.is_scripting:
            found.add("read")
        if "admin" in self.flags:
            found |= {"admin", "dangerous"}
        if "pubsub" in self.flags:
            found.add("pubsub")
        found.add("fast" if "fast" in self.flags else "slow")
        if "blocking" in self.flags:
            found.add("blocking")
        return [category for category in all_categories() if category in found]
