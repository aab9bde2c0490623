"""The command table: commands by name, each declared once beside its handler (`commands.command`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from redraft.commands import absent, errors
from redraft.commands.command import (
    Command,
    CrossSlotCheck,
    FootprintRule,
    Growth,
    Handler,
    KeyFinder,
    LockRule,
    NoopCheck,
    PageGrowth,
    Reply,
    RunHandler,
    ScriptRewrite,
    SecretFinder,
)
from redraft.commands.effect_rules import EffectRule
from redraft.commands.events import EventRule
from redraft.commands.joined import Joined
from redraft.commands.key_uses import maybe_finder
from redraft.commands.links import Links
from redraft.commands.syntax import usage
from redraft.commands.traits import FOR_CLIENTS
from redraft.errors import CommandError, UserError
from redraft.levels import FIRST, KEEPS_REDIS_7, NEWEST, REDIS_8_FORMATS
from redraft.resp.reply import Status

MAX_CACHED_ARGC = 32
"""A call with more arguments than this is not cached, since clients could make the cache grow without bound."""


class CanonicalName(bytes):
    """Marks a command name that was already translated back from its alias (`CommandTable.rename`)."""


class CommandTable:
    """Commands by name. Each node has its own copy (`CommandTable(TABLE)`), so that statistics are per node.

    Invariant: `by_name` has only commands at or below `log_level`.
    """

    def __init__(self, source: CommandTable | None = None) -> None:
        self._commands: dict[str, Command] = {}
        self.level = NEWEST
        """The feature level up to which commands may be called."""
        self.log_level = NEWEST
        """The level up to which commands may be logged: `level`, or a higher one that a peer has learned of first."""
        self.entry_level = NEWEST
        """The level of new log entries: `log_level`, possibly with the flag `KEEPS_REDIS_7`."""
        self._entry_flags = 0
        self._peer_level = FIRST
        self.absent_reasons = absent.REASONS
        self.has_redis_8_formats: Callable[[], bool] = lambda: False
        """Selects the text for an unknown command."""
        self.by_name: dict[bytes, Command] = {}
        """The callable commands, by lower-case and by upper-case name."""
        self._internal: dict[tuple[bytes, int], dict[bytes, Command]] = {}
        """Like `calls`, for the internal subcommands that have been logged."""
        self.calls: dict[tuple[bytes, int], Command] = {}
        """Lookup cache for the hot path, keyed by the name as sent and the argument count."""
        self._hidden: set[str] = set()
        """Commands that clients cannot call by their own names."""
        self._renamed: dict[bytes, bytes] = {}
        """The original names of renamed commands, by the lower-case names that clients use."""
        for command in source or ():
            self.add(command.copy())

    def __iter__(self) -> Iterator[Command]:
        return iter(self._commands.values())

    def __len__(self) -> int:
        return len(self._commands)

    def with_subcommands(self) -> Iterator[Command]:
        """Every command, each followed by its subcommands."""
        for command in self._commands.values():
            yield command
            yield from command.subcommands.values()

    def add(self, command: Command) -> None:
        """Declare a command. Raises ValueError when the name is taken."""
        if command.name in self._commands:
            raise ValueError(f"{command.name} is declared twice")
        self._commands[command.name] = command
        self._allow(command)

    def allow(self, level: int) -> None:
        """Allow clients to call the commands of all feature levels up to this one."""
        self.level = level
        self._refresh()

    def note_peer_level(self, level: int) -> None:
        """Record the feature level that a peer knows. All nodes support it, since a level never falls."""
        self._peer_level = max(self._peer_level, level)
        self._refresh()

    def choose_behavior(self, *, follows_redis_8: bool) -> None:
        """Choose `Context.follows_redis_8` for the entries that this node creates, and the arities that differ."""
        for name in (b"command|getkeys", b"command|getkeysandflags"):
            if declared := self.find(name):
                declared.arity = -3 if follows_redis_8 else -4
        self._entry_flags = 0 if follows_redis_8 else KEEPS_REDIS_7
        self._refresh()

    def follows_redis_8(self) -> bool:
        """Whether new entries have the behavior of Redis 8."""
        return self.log_level >= REDIS_8_FORMATS and not self._entry_flags

    def _refresh(self) -> None:
        if (level := max(self.level, self._peer_level)) != self.log_level:
            self.log_level = level
            self.by_name.clear()
            self.calls.clear()
            for command in self._commands.values():
                self._allow(command)
        self.entry_level = level | self._entry_flags if level >= REDIS_8_FORMATS else level

    def rename(self, names: Iterable[tuple[str, str]]) -> None:
        """Apply lower-case (old, new) renames. An empty new name disables the command. Raises UserError."""
        for name, other in names:
            declared = self._commands.get(name)
            if declared is None and absent.is_known(name.encode(errors="surrogateescape")):
                continue  # hardened configurations disable REPLICAOF, which is unavailable under any name
            if declared is None or name in self._hidden:
                raise UserError(f"rename-command {name}: No such command in rename-command")
            if other in self._commands or other.encode() in self._renamed:
                raise UserError(f"rename-command {name} {other}: Target command name already exists")
            self._hidden.add(name)
            del self.by_name[name.encode()], self.by_name[name.upper().encode()]
            self.calls.clear()
            if other:
                self._renamed[other.encode()] = name.encode()

    def _undo_renaming(self, argv: list[bytes]) -> None:
        """Put a renamed command's own name into `argv[0]`. Raises CommandError if the client used a hidden name."""
        if type(argv[0]) is CanonicalName:
            return
        typed = argv[0].lower()
        name = self._renamed.get(typed)
        if name is not None:
            argv[0] = CanonicalName(name)
        elif typed.decode("latin-1") in self._hidden:
            raise errors.unknown_command(argv, as_redis_8=self.has_redis_8_formats())

    def _allow(self, command: Command) -> None:
        if command.level <= self.log_level and command.name not in self._hidden:
            self.by_name[command.name.encode()] = command
            self.by_name[command.name.upper().encode()] = command

    def maybe_get(self, name: bytes) -> Command | None:
        """Look up a command by case-insensitive name. Returns None if it is unknown."""
        return self.by_name.get(name) or self.by_name.get(name.lower())

    def maybe_called(self, argv: list[bytes]) -> Command | None:
        """Resolve a call to its command or subcommand, following renames, without checking the arity."""
        name = argv[0]
        command = self.by_name.get(name) or self.by_name.get(name.lower())
        if command is None and (own := name if type(name) is CanonicalName else self._renamed.get(name.lower())):
            command = self.find(own)
        if command is not None and command.subcommands and len(argv) > 1:
            return command.subcommands.get(argv[1].lower())
        return command

    def lookup(self, argv: list[bytes]) -> Command:
        """Resolve a client's call and check its arity. Raises CommandError with Redis's message."""
        command = self.lookup_any_level(argv)
        if command.level > self.log_level:
            raise errors.newer_command(command.name, command.level, self.level)
        return command

    def lookup_any_level(self, argv: list[bytes]) -> Command:
        """Like `lookup`, but leaves the feature level check to the caller."""
        if self._hidden:
            self._undo_renaming(argv)
        return self._look_up(argv, internal=False)

    def lookup_forwarded(self, argv: list[bytes]) -> Command:
        """Like `lookup`, but ignores the feature level. If another node accepted the command, all nodes support it,
        even if this one has not learned of the new level yet."""
        return self._look_up(argv, internal=False)

    def lookup_logged(self, argv: list[bytes]) -> Command:
        """Like `lookup_forwarded`, but includes internal commands and counts arity errors. A client's arity errors are
        counted at reply time instead, because its call may be looked up more than once."""
        call = argv[0], len(argv)
        if command := self.calls.get(call) or (call in self._internal and self._internal[call].get(argv[1])):
            return command
        command = self._find_call(call) or self._look_up(argv, internal=True)
        if command.internal and 1 < len(argv) <= MAX_CACHED_ARGC and "|" in command.name:
            self._internal.setdefault(call, {})[argv[1].upper()] = command
        return command

    def _look_up(self, argv: list[bytes], *, internal: bool) -> Command:
        name = argv[0].lower()
        command = self.by_name.get(argv[0]) or self.by_name.get(name) or self._commands.get(name.decode("latin-1"))
        if command is None:
            raise errors.unknown_command(argv, as_redis_8=self.has_redis_8_formats(), reasons=self.absent_reasons)
        if command.subcommands and len(argv) > 1:
            if (text := self.maybe_no_subcommand(command, argv, internal=internal)) is not None:
                raise CommandError(text)
            command = command.subcommands[argv[1].lower()]
            if command.internal and not internal and len(argv) != abs(command.arity):
                raise errors.wrong_arity(command.name)  # further arguments depend on the feature level
        if not command.accepts(len(argv)):
            raise CommandError(self.reject(command)) if internal else errors.wrong_arity(command.name)
        return command

    @staticmethod
    def maybe_no_subcommand(container: Command, argv: list[bytes], *, internal: bool = False) -> str | None:
        """The error text if `argv[1]` is not a valid subcommand, otherwise None."""
        sub = container.subcommands.get(argv[1].lower())
        if sub is not None and sub.internal and not internal and FOR_CLIENTS not in sub.traits:
            sub = None
        if container.name == "debug":
            return None if sub is not None and sub.accepts(len(argv)) else errors.wrong_subcommand(argv).text
        return None if sub is not None else errors.unknown_subcommand_text(container.name, argv)

    @staticmethod
    def reject(command: Command) -> str:
        """Count a call with the wrong number of arguments. Returns the text of its error."""
        command.statistics.rejected_calls += 1
        return errors.wrong_arity_text(command.name)

    def lookup_run(self, commands: list[list[bytes]]) -> Command | None:
        """The command that all these calls name, if they spell it alike and have a valid number of arguments.
        Otherwise, and for a container of sub-commands, None. This is the fast path for a pipeline or a single call."""
        first = commands[0]
        command = self.calls.get((first[0], len(first))) or self._find_call((first[0], len(first)))
        if len(commands) == 1 or command is None:
            return command
        name, argc = first[0], len(first)
        for argv in commands:
            if argv[0] != name or (len(argv) != argc and not command.accepts(len(argv))):
                return None
        return command

    def _find_call(self, call: tuple[bytes, int]) -> Command | None:
        """Resolve and cache a (name, argument count) pair. Returns None for containers and invalid calls."""
        name, argc = call
        command = self.by_name.get(name)
        if command is None or command.subcommands or not command.accepts(argc):
            return None
        if argc <= MAX_CACHED_ARGC:
            self.calls[call] = command
        return command

    def find(self, full_name: bytes) -> Command | None:
        """A command by its full name, whatever its level: `get`, `client|kill`."""
        name, _, sub = full_name.lower().partition(b"|")
        command = self._commands.get(name.decode("latin-1"))
        if command is None or not sub:
            return command
        return command.subcommands.get(sub)


TABLE = CommandTable()
"""Every declaration; filled by importing `assembly.commands`."""


def command(
    name: str,
    arity: int,
    flags: str = "",
    *,
    group: str,
    since: str,
    summary: str,
    complexity: str = "O(1)",
    keys: tuple[int, int, int] = (0, 0, 0),
    find_keys: KeyFinder | None = None,
    access: str = "",
    acl: str = "",
    tips: Iterable[str] = (),
    run: RunHandler | None = None,
    level: int = FIRST,
    internal: bool = False,
    enabled_by: str = "",
    syntax: str = "",
    history: str = "",
    deprecated: str = "",
    traits: str = "",
    joined: Joined | None = None,
    events: EventRule = "",
    secrets: SecretFinder | None = None,
    is_noop: NoopCheck | None = None,
    may_cross_slots: CrossSlotCheck | None = None,
    blind_argc: int = 0,
    in_script: ScriptRewrite | None = None,
    footprint: FootprintRule | None = None,
    locks: LockRule | None = None,
    effect: EffectRule | None = None,
    growth: Growth | None = None,
    page_growth: PageGrowth | None = None,
    links: Links | None = None,
) -> Callable[[Handler], Handler]:
    """Declare the decorated function as a command's handler.

    `name` is upper case; `CLIENT KILL` declares a sub-command of CLIENT, which must be declared before by `container`.
    `flags`, `acl` and `traits` are words separated by spaces; `keys` is (first, last, step).

    `Command` documents each argument as the field of the same name, except that `access` becomes `key_access`, `acl`
    becomes `categories`, `footprint` becomes `footprint_rule` and `locks` becomes `lock_rule`.

        @command("GET", 2, "readonly fast", group="string", since="1.0.0", summary="Get a key's string.",
                 keys=(1, 1, 1), access="RO access", acl="string")
        def get(ctx, argv): ...
    """

    def declare(handler: Handler) -> Handler:
        full = name.lower().replace(" ", "|")
        declared = Command(
            full, handler, arity, frozenset(flags.split()), group, since, summary, complexity, *keys, find_keys, access,
            frozenset(acl.split()), tuple(tips), run, level, internal, enabled_by, syntax, history,
            deprecated, frozenset(traits.split()), joined, events, secrets, is_noop, may_cross_slots, blind_argc,
            in_script, footprint, locks, effect=effect, growth=growth, page_growth=page_growth, links=links,
        )  # fmt: skip
        declared.looked_up = maybe_finder(declared) or declared.looked_up
        parent, _, sub = full.partition("|")
        if sub:
            container_command = TABLE.find(parent.encode())
            if container_command is None:
                raise ValueError(f"{full}: {parent} is not declared")
            container_command.subcommands[sub.encode()] = declared
        else:
            TABLE.add(declared)
        return handler

    return declare


def container(
    name: str,
    arity: int,
    flags: str = "",
    *,
    group: str,
    since: str,
    summary: str,
    acl: str = "",
    help_since: str = "5.0.0",
    help_acl: str | None = None,
    handler: Handler | None = None,
    tips: Iterable[str] = (),
    usages: dict[str, str] | None = None,
) -> None:
    """Declare a container command, such as CLIENT or CONFIG, and its HELP subcommand.

    `handler` serves calls without a subcommand (COMMAND). `help_acl` overrides the ACL categories of HELP. `usages`
    restricts HELP to the given subcommands and supplies their usage strings.
    """
    declared = Command(
        name.lower(), handler, arity, frozenset(flags.split()), group, since, summary, "Depends on subcommand.",
        categories=frozenset(acl.split()), tips=tuple(tips),
    )  # fmt: skip
    TABLE.add(declared)

    of_help = acl if help_acl is None else help_acl

    @command(f"{name} HELP", 2, "loading stale", group=group, since=help_since, acl=of_help, summary="Print this help")
    def show_help(context: Any, argv: list[bytes]) -> Reply:
        lines = [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
        listed = declared.public_subcommands() if usages is None else list(declared.subcommands.values())
        for sub in sorted(listed, key=lambda sub: sub.name):
            word = sub.name.partition("|")[2].upper()
            if usages is None or word in usages:
                shown = usage(sub.syntax) if usages is None else usages[word]
                lines += [f"{word} {shown}".rstrip(), f"    {sub.summary}"]
        return [Status(line.encode()) for line in lines]
