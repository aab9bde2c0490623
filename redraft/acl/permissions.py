"""The permission check: whether a user's selectors allow a call (Redis: ACLCheckAllUserCommandPerm).

The rules are compiled for each command at its first call. After that, most calls cost a dict lookup and a prefix test.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from redraft.acl.requirements import Requirements, sort_lookup_option
from redraft.acl.selector import EVERYTHING, Selector
from redraft.commands.command import Command
from redraft.commands.errors import printable
from redraft.commands.table import TABLE, CommandTable


class Reason(enum.IntEnum):
    """Why a call is denied. If selectors fail for different reasons, the highest is reported."""

    COMMAND = enum.auto()
    KEY = enum.auto()
    CHANNEL = enum.auto()
    ALL_KEYS = enum.auto()
    """The command returns the values of keys that it does not name."""
    SORT_OPTION = enum.auto()
    """SORT's BY or GET, which may read any key."""


class Violation(NamedTuple):
    """The reason for denying a call."""

    reason: Reason
    position: int
    """The index of the denied key or channel among the arguments; otherwise 0."""
    name: bytes
    """The denied command, key, channel or option."""


class _CommandCheck:
    """The selectors that allow one command, and that command's requirements."""

    def __init__(self, command: Command, selectors: Iterable[Selector]) -> None:
        self.needs = needs = Requirements(command)
        self._not_allowed = Violation(Reason.COMMAND, 0, command.name.encode())
        self._grants = [(each, args) for each in selectors if (args := each.first_args(command)) is None or args]
        usual = next((each for each, args in self._grants if args is None and needs.needs_only_keys), None)
        self.sufficient = None if usual is None else usual.key_patterns[needs.max_access]
        """A call whose keys all match these patterns is allowed."""
        self.is_unconditional = self.sufficient is not None and (not needs.has_keys or b"" in self.sufficient.prefixes)
        self.has_one_key = needs.has_keys and command.find_keys is None and command.first_key == command.last_key == 1

    def violation(self, argv: list[bytes]) -> Violation | None:
        if (patterns := self.sufficient) is not None:
            needs, prefixes = self.needs, patterns.prefixes
            span = needs.key_spans.get(argv[needs.numkeys_at]) if needs.numkeys_at else needs.key_span
            for key in argv[span] if span else [argv[at] for at in needs.key_positions(argv)]:
                if not (key.startswith(prefixes) or patterns.match(key)):
                    break
            else:
                return None
        reported = self._not_allowed
        for selector, first_args in self._grants:
            if first_args is None or (len(argv) > 1 and argv[1].lower() in first_args):
                found = self._selector_violation(selector, argv)
                if found is None:
                    return None
                reported = max(reported, found)
        return reported

    def _selector_violation(self, selector: Selector, argv: list[bytes]) -> Violation | None:
        needs = self.needs
        for at, access in needs.keys(argv):
            if not selector.key_patterns[access].match(argv[at]):
                return Violation(Reason.KEY, at, argv[at])
        if needs.channels is not None:
            for at, channel in enumerate(argv[needs.channels], 1):
                if not selector.allows_channel(channel, is_pattern=needs.takes_patterns):
                    return Violation(Reason.CHANNEL, at, channel)
        if needs.reads_all_keys and not (selector.reads_all_keys or needs.granting_rule in selector.commands):
            return Violation(Reason.ALL_KEYS, 0, b"*")
        if needs.sorts and not selector.reads_all_keys and (option := sort_lookup_option(argv)):
            return Violation(Reason.SORT_OPTION, 0, option)
        return None


class Permissions:
    """A user's root selector and further selectors. Immutable apart from its caches."""

    def __init__(self, root: Selector, *further: Selector) -> None:
        self.selectors = (root, *further)
        self.text = b" ".join([root.describe(), *(b"(%b)" % each.describe() for each in further)])
        """The canonical rules."""
        self.is_unrestricted = EVERYTHING in self.selectors
        self._checks: dict[str, _CommandCheck] = {}
        self._prefixes: dict[str, tuple[bytes, ...]] = {}
        """For single-key commands, the key prefixes with which any call is allowed."""
        self._unconditional: set[str] = set()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Permissions) and self.text == other.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __repr__(self) -> str:
        return f"Permissions({self.text!r})"

    def check(self, command: Command, argv: list[bytes], table: CommandTable = TABLE) -> Violation | None:
        """Why a call of valid arity is denied, or None if it is allowed. `table` resolves a wrapped call."""
        name = command.name
        if ((prefixes := self._prefixes.get(name)) and argv[1].startswith(prefixes)) or name in self._unconditional:
            return None
        compiled = self._checks.get(name) or self._compile(command)
        found = compiled.violation(argv)
        if found is None and compiled.needs.wrapped_at:
            call = argv[compiled.needs.wrapped_at :]
            wrapped = table.maybe_called(call)
            if wrapped is None:  # the leader may know it, under other renames
                return Violation(Reason.COMMAND, 0, printable(call[0].lower(), 128).encode("latin-1"))
            if wrapped.name != name and wrapped.accepts(len(call)):  # or else the handler rejects it
                return self.check(wrapped, call, table)
        return found

    def allows_run(self, command: Command, argvs: list[list[bytes]]) -> bool:
        """Whether all these calls of a command are allowed."""
        prefixes = self._prefixes.get(command.name)
        for argv in argvs:
            if not (prefixes and argv[1].startswith(prefixes)) and self.check(command, argv):
                return False
        return True

    def allows_calls(self, commands: list[Command], argvs: list[list[bytes]]) -> bool:
        """Whether the leading calls, whose commands are given, are all allowed."""
        known = self._prefixes
        for position, command in enumerate(commands):
            prefixes = known.get(command.name)
            if not (prefixes and argvs[position][1].startswith(prefixes)) and self.check(command, argvs[position]):
                return False
        return True

    def allows_command(self, command: Command) -> bool:
        """Whether any selector allows a command, whatever its keys and channels."""
        return any(each.first_args(command) is None for each in self.selectors)

    def allows_channel(self, name: bytes, *, is_pattern: bool = False) -> bool:
        """Whether any selector allows a channel, or a PSUBSCRIBE pattern."""
        return any(each.allows_channel(name, is_pattern=is_pattern) for each in self.selectors)

    def allows_key(self, key: bytes, access: int = 0) -> bool:
        """Whether any selector grants these access bits for a key."""
        return any(each.key_patterns[access].match(key) for each in self.selectors)

    def denied_prefix(self, command: Command, prefixes: Sequence[bytes], access: int) -> bytes | None:
        """None if one selector allows a command on all keys with these prefixes; otherwise one of the prefixes."""
        allowed = [each.key_patterns[access].prefixes for each in self.selectors if each.first_args(command) is None]
        denied = [[prefix for prefix in prefixes if not prefix.startswith(each)] for each in allowed or [()]]
        return denied[0][0] if all(denied) else None

    def _compile(self, command: Command) -> _CommandCheck:
        compiled = self._checks[command.name] = _CommandCheck(command, self.selectors)
        if compiled.is_unconditional:
            self._unconditional.add(command.name)
        if compiled.has_one_key and compiled.sufficient is not None:
            self._prefixes[command.name] = compiled.sufficient.prefixes
        return compiled
