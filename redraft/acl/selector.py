"""A selector: one set of allowed commands, keys and channels (Redis: aclSelector).

Command rules are kept as written, and the last one that covers a command decides. So a stored user means the same on
nodes whose command tables differ, and a category includes the commands of later versions.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from redraft.acl.requirements import READ, READ_WRITE, WRITE
from redraft.commands.command import Command
from redraft.common import glob

ALL_COMMANDS, NO_COMMANDS = b"+@all", b"-@all"
_KEY_RULES = {READ: b"%R~", WRITE: b"%W~", READ_WRITE: b"~"}


class Patterns(NamedTuple):
    """Glob patterns, of which those of the form `prefix*` are tested in one call."""

    prefixes: tuple[bytes, ...]
    others: tuple[glob.Matcher, ...]

    @classmethod
    def compile(cls, patterns: list[bytes]) -> Patterns:
        """Compile glob patterns."""
        prefixes = {each: each[:-1] for each in patterns if glob.prefix(each) + b"*" == each}
        return cls(tuple(prefixes.values()), tuple(glob.matcher(each) for each in patterns if each not in prefixes))

    def match(self, name: bytes) -> bool:
        """Whether any pattern matches."""
        for matches in self.others:
            if matches(name):
                return True
        return name.startswith(self.prefixes)


@dataclass(frozen=True)
class Selector:
    """Allowed commands, keys and channels. A call must fit one selector entirely."""

    commands: tuple[bytes, ...] = (NO_COMMANDS,)
    """Lower-case rules, of which the first is `+@all` or `-@all`."""
    all_keys: bool = False
    keys: tuple[tuple[bytes, int], ...] = ()
    """Patterns with their access bits."""
    all_channels: bool = False
    channels: tuple[bytes, ...] = ()

    def first_args(self, command: Command) -> frozenset[bytes] | None:
        """The lower-case first arguments with which a command is allowed; None if it is allowed with any."""
        if "no_auth" in command.flags:
            return None
        name = command.name.encode()
        covering = {b"@all", name, name.partition(b"|")[0], *(f"@{each}".encode() for each in command.acl_categories())}
        allowed: set[bytes] = set()
        for rule in reversed(self.commands):
            if rule[1:] in covering:
                return None if rule.startswith(b"+") else frozenset(allowed)
            if rule.startswith(b"+%b|" % name):
                allowed.add(rule.partition(b"|")[2])
        return frozenset(allowed)

    @cached_property
    def key_patterns(self) -> list[Patterns]:
        """The patterns that grant each combination of access bits, indexed by it."""
        keys = ((b"*", READ_WRITE),) if self.all_keys else self.keys
        return [
            Patterns.compile([pattern for pattern, granted in keys if granted & needed == needed])
            for needed in range(READ_WRITE + 1)
        ]

    @property
    def reads_all_keys(self) -> bool:
        """Whether every key may be read."""
        return b"" in self.key_patterns[READ].prefixes

    @cached_property
    def _channel_patterns(self) -> Patterns:
        return Patterns.compile(list(self.channels))

    def allows_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """Whether a channel may be used. A PSUBSCRIBE pattern must equal one of the selector's."""
        return self.all_channels or (name in self.channels if is_pattern else self._channel_patterns.match(name))

    def key_rules(self) -> list[bytes]:
        """The rules for the keys. Only `all_keys` is written as `~*`, because no pattern may follow that rule."""
        if self.all_keys:
            return [b"~*"]
        rules = [_KEY_RULES[access] + pattern for pattern, access in self.keys]
        return [b"%RW~*" if rule == b"~*" else rule for rule in rules]

    def channel_rules(self) -> list[bytes]:
        """The rules for the channels."""
        return [b"&*"] if self.all_channels else [b"&" + pattern for pattern in self.channels]

    def describe(self) -> bytes:
        """The rules that recreate the selector, whatever `acl-pubsub-default` is."""
        reset = [] if self.all_channels else [b"resetchannels"]
        return b" ".join([*self.key_rules(), *reset, *self.channel_rules(), *self.commands])


EVERYTHING = Selector((ALL_COMMANDS,), all_keys=True, all_channels=True)
