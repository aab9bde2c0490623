"""The session commands that report on scripts and functions. A shard's runner or the coordinator's answers them."""

from __future__ import annotations

from redraft.commands import errors
from redraft.commands.command import Reply
from redraft.common.glob import matcher
from redraft.errors import CommandError
from redraft.node.scripts.runner import Scripts
from redraft.rdb import functions as payloads
from redraft.resp.reply import Map, SetReply, Status


def script_exists(scripts: Scripts, argv: list[bytes]) -> Reply:
    """SCRIPT EXISTS."""
    return [int(scripts.knows(name)) for name in argv[2:]]


def function_dump(scripts: Scripts, argv: list[bytes]) -> Reply:
    """FUNCTION DUMP."""
    return payloads.dump(list(scripts.function_sources().values()))


def function_list(scripts: Scripts, argv: list[bytes]) -> Reply:
    """FUNCTION LIST. Raises CommandError."""
    with_code, matches = False, None
    words = iter(argv[2:])
    for word in words:
        if word.lower() == b"withcode" and not with_code:
            with_code = True
        elif word.lower() == b"libraryname" and matches is None:
            pattern = next(words, None)
            if pattern is None:
                raise CommandError("ERR library name argument was not given")
            matches = matcher(pattern.lower())
        else:
            raise CommandError(f"ERR Unknown argument {errors.printable(word)}")
    found = []
    for library in scripts.functions.loaded(scripts.function_sources()):
        name = library.name.encode("latin-1")
        if matches is not None and not matches(name.lower()):
            continue
        functions = [
            Map([
                (b"name", each.name.encode("latin-1")),
                (b"description", None if each.description is None else each.description.encode("latin-1")),
                (b"flags", SetReply([Status(flag.encode()) for flag in sorted(each.flags)])),
            ])
            for each in library.functions
        ]  # fmt: skip
        fields = [(b"library_name", name), (b"engine", b"LUA"), (b"functions", functions)]
        found.append(Map([*fields, (b"library_code", library.source)] if with_code else fields))
    return found


QUERIES = {"script|exists": script_exists, "function|dump": function_dump, "function|list": function_list}
