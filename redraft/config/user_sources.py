"""A configuration's `user` lines by origin, so that a node can tell which of them were edited."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field

from redraft.config.file import Line, quote

CONFIG_FILE, INCLUDES, ARGUMENTS, ACL_FILE = "config", "includes", "arguments", "aclfile"
"""The origins of `user` lines. These names are stored in data directories."""
FROM_PARENT = "users-from-parent"
"""The directive by which the parent of `--processes` passes its `UserSources` to a child."""


@dataclass
class UserSources:
    """The `user` lines as they were read at startup."""

    lines: dict[str, list[Line]] = field(default_factory=dict)
    """By origin, in rising precedence. A file without users has an empty list; one that was not given has no entry."""
    password_origin: str = ""
    """The origin of the line that set `requirepass`; empty if the option itself did, or nothing."""
    has_password: bool = False
    """Whether `requirepass` was set in either way."""
    expects_peers: bool = False
    """Whether the configuration names other servers, or waits for them."""
    parent_run: str = ""
    """Identifies the run of the parent that read the lines. A child that it restarts gets the same lines again."""

    def add(self, origin: str, line: Line) -> None:
        """Add a line, which overrides the earlier ones."""
        self.lines[origin] = [*self.lines.pop(origin, ()), line]

    def duplicates(self) -> Iterator[Line]:
        """The lines that repeat a user of the same file. Different files may overlap, since ACL SAVE and CONFIG REWRITE
        write all users to one of them."""
        seen = set()
        for lines in self.lines.values():
            for line in lines:
                if (line.file, line.words[0]) in seen:
                    yield line
                seen.add((line.file, line.words[0]))

    def directive(self, parent_run: str) -> str:
        """The configuration line for a child process."""
        return f"{FROM_PARENT} {quote(json.dumps(asdict(self) | {'parent_run': parent_run}))}\n"

    @classmethod
    def from_directive(cls, line: Line) -> UserSources:
        """The inverse of `directive`. Raises UserError."""
        try:
            fields = json.loads(" ".join(line.words))
            lines = {
                origin: [Line(name, tuple(words), *rest) for name, words, *rest in rows]
                for origin, rows in fields.pop("lines").items()
            }
            return cls(lines, **fields)
        except ValueError, TypeError, KeyError, AttributeError:
            raise line.error("this directive is internal to --processes; remove it") from None
