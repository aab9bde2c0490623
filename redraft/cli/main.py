"""The entry point of `redraft`: subcommand dispatch and top-level help.

A user error (a bad option, a directory or port in use) prints one message to standard error and exits with a non-zero
status: 1 if the server could not start or had to stop, 2 for a usage error.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from importlib import import_module

from redraft import __version__
from redraft.cli.commands import MODULES, overview
from redraft.cli.common.redaction import redact_arguments
from redraft.common.spelling import did_you_mean, nearest
from redraft.errors import EXIT_FAILURE, EXIT_USAGE, RedraftError, UsageError, UserError

HELP = ("-h", "--help", "help")
LISTINGS = (
    "log", "image", "changes", "completion", "status", "members", "shards", "table", "diff", "moves", "transactions",
)  # fmt: skip
"""Subcommands whose only job is to print, so that a reader may stop early."""
EXIT_INTERRUPTED = 130
"""The exit status after Ctrl-C, as for SIGINT."""
BROKEN_PIPE = 141
"""The exit status of any other subcommand whose output is closed: it may not have finished. As for SIGPIPE."""
VERSION = ("-v", "--version", "version")


def load(words: list[str]) -> None:
    """Import the subcommand's module in advance, so that few imports remain once it runs."""
    if words and words[0] not in (*HELP, *VERSION):
        import_module(f"redraft.cli.commands.{MODULES.get(words[0], 'cluster')}")


def main(argv: list[str] | None = None) -> int:
    """Run the command line and return the exit status."""
    words = sys.argv[1:] if argv is None else argv
    # Replicas must accept the same numbers, whatever PYTHONINTMAXSTRDIGITS says.
    sys.set_int_max_str_digits(sys.int_info.default_max_str_digits)
    status = None
    try:
        status = _run(words)
        sys.stdout.flush()
        return status
    except RedraftError as error:
        text = str(error) if isinstance(error, UsageError) else f"redraft: {error}"
        print(redact_arguments(text, words), file=sys.stderr)
        return error.exit_code if isinstance(error, UserError) else EXIT_FAILURE
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except BaseExceptionGroup as group:
        if group.split(KeyboardInterrupt)[1] is not None:
            raise
        return EXIT_INTERRUPTED  # Ctrl-C interrupted trio tasks
    except BrokenPipeError:
        # The reader (head, less) closed the pipe. Redirect the output, or the flush at exit would fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if status is not None:
            return status
        return 0 if not words or words[0] in LISTINGS or {*words} & {*HELP, "--print-config"} else BROKEN_PIPE


def _run(words: list[str]) -> int:
    if words and re.match("-[a-z]", words[0]) and words[0] not in VERSION and words != ["-h"]:
        raise UserError(
            "the command comes before its flags, as in redraft health -h HOST; see redraft --help", EXIT_USAGE
        )
    if words and words[0] in HELP:
        words = _help_request(words[1:])
    if not words:
        print(overview.help_text())
        return 0
    if words[0] in VERSION:
        print(f"redraft {__version__}")
        return 0
    _check_spelling(words)
    if words[0] in MODULES:
        run: Callable[[list[str]], int] = import_module(f"redraft.cli.commands.{MODULES[words[0]]}").run
        return run(words[1:])
    from redraft.cli.commands import cluster

    return cluster.run(words[0], words[1:])


def _help_request(topic: list[str]) -> list[str]:
    """The command line that prints the help on a command and its verb; empty for the overview. Other words are
    dropped, so that nothing can run."""
    if not topic or topic[0].startswith("-") or topic[0] in (*HELP, *VERSION):
        return []
    name, *rest = topic
    if name not in overview.COMMANDS:  # a request for help never fails
        print(redact_arguments(f"redraft: {_unknown_command(name)}", topic), file=sys.stderr)
        return []
    has_verb = rest and rest[0] in overview.COMMANDS[name].verbs
    return [name, rest[0], "--help"] if has_verb else [name, "--help"]


def _unknown_command(name: str) -> str:
    return f"unknown command '{name}'{did_you_mean(overview.nearest_command(name))}"


def _check_spelling(words: list[str]) -> None:
    """Raise UserError for an unknown command or a misspelled verb. The command's parser refuses other wrong verbs."""
    name, *rest = words
    if name not in overview.COMMANDS:
        raise UserError(f"{_unknown_command(name)}; see redraft --help", EXIT_USAGE)
    verbs = overview.COMMANDS[name].verbs
    if rest and rest[0].isalpha() and rest[0] not in verbs and (verb := nearest(rest[0], verbs)):
        suggestion = did_you_mean(f"{name} {verb}")
        raise UserError(f"unknown command '{name} {rest[0]}'{suggestion}; see redraft help {name}", EXIT_USAGE)


if __name__ == "__main__":
    sys.exit(main())
