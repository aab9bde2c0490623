"""`redraft completion bash|zsh|fish`: generate a completion script from the subcommands' argument parsers."""

from __future__ import annotations

import argparse
from importlib import import_module

import shtab

from redraft.cli.commands import MODULES, backup, cluster
from redraft.cli.common.parser import Parser

SHELLS = ("bash", "zsh", "fish")
PATH_SUFFIXES = ("dir", "file", "source", "socket", "archive_log")
"""An argument takes a path if its name or metavar ends with one of these."""


def build_parser() -> Parser:
    """The argument parser of `redraft completion`."""
    parser = Parser(
        prog="redraft completion",
        description="Print a shell completion script.",
        examples=(
            "redraft completion bash > /etc/bash_completion.d/redraft",
            'eval "$(redraft completion zsh)"  # in ~/.zshrc, after compinit',
            "redraft completion fish > ~/.config/fish/completions/redraft.fish",
        ),
    )
    parser.add_argument("shell", choices=SHELLS)
    return parser


def run(words: list[str]) -> int:
    """Run `redraft completion` and return the exit status."""
    shell = build_parser().parse_args(words).shell
    print(shtab.complete(_command_tree(), shell))
    return 0


def _command_tree() -> argparse.ArgumentParser:
    """Combine all parsers into one. `main` does not use it, because building it imports every subcommand."""
    parsers = {name: import_module(f"redraft.cli.commands.{module}").build_parser() for name, module in MODULES.items()}
    parsers |= {name: cluster.build_parser(name) for name in cluster.COMMANDS}
    _add_subcommands(parsers["backup"], {verb: backup.build_verb_parser(verb) for verb in backup.VERBS})
    root = argparse.ArgumentParser(prog="redraft")
    root.add_argument("--version", action="store_true", help="print the version")
    _add_subcommands(root, parsers)
    _mark_paths(root)
    return root


def _add_subcommands(parent: argparse.ArgumentParser, parsers: dict[str, Parser]) -> None:
    subcommands = parent.add_subparsers(parser_class=argparse.ArgumentParser)
    for name, parser in sorted(parsers.items()):
        summary = (parser.description or name).split(". ")[0].rstrip(".")
        subcommands.add_parser(name, parents=[parser], add_help=False, help=summary, description=summary)


def _mark_paths(parser: argparse.ArgumentParser) -> None:
    """Enable file name completion for the path arguments of a parser and its subparsers."""
    for action in parser._actions:
        if isinstance(action.choices, dict):
            for choice in action.choices.values():
                if isinstance(choice, argparse.ArgumentParser):
                    _mark_paths(choice)
        elif any(str(name).lower().endswith(PATH_SUFFIXES) for name in (action.dest, action.metavar)):
            vars(action)["complete"] = shtab.FILE
