"""`redraft`: the sub-commands and their help.

A mistake of the person (a bad option, a directory in use, a port taken) is one sentence on standard error and a
non-zero exit status: 1 when the server could not start or had to stop, 2 when the command line was wrong.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from importlib import import_module

from redraft import __version__
from redraft.cli.common.redaction import redact_arguments
from redraft.errors import RedraftError, UserError

USAGE = """\
usage: redraft COMMAND [ARGUMENT ...]

  redraft server [CONFIG-FILE] [--OPTION VALUE ...]   run a node (redraft server --help lists the options)
  redraft local --dir DIR                             run a cluster on this machine
  redraft cluster create HOST:PORT...                 have nodes that wait (--await-cluster) found a cluster
  redraft health | status | members                   how a cluster is: in a line, node by node (each has --json)
  redraft top                                         the same, again and again, with what each node does
  redraft check perf                                  what a running cluster can do here
  redraft remove | promote | transfer-leader NODE     change a cluster
  redraft leave                                       take the node that is asked out of it
  redraft replace OLD NEW                             have one node take the place of another
  redraft shards | balance-leaders                    who leads each shard; have the leaders spread at once
  redraft move SLOTS SHARD | moves                    move slots to a shard while clients use them
  redraft cancel MOVE... | cancel --all               end moves, and leave their slots where they are
  redraft split SHARD [--into PARTS] | merge SHARD OTHER
                                                      have more shards, or fewer, while clients use them
  redraft rebalance [--dry-run]                       have all nodes hold as many replicas, all shards as many keys
  redraft replicas SHARD NODE...                      have a shard held by these nodes
  redraft table [VERSION] | diff OLD NEW              the config table: nodes and shards; what has changed in it
  redraft import FILE | redis://HOST                  bring what a Redis has saved, or has, to a node that runs
  redraft export --rdb FILE                           write all that a cluster has to a file that Redis reads
  redraft backup --to DIR [--follow]                  copy a running cluster, also to restore it to the second
  redraft restore --from DIR --dir NEW [--at TIME]    make a new cluster of a backup
  redraft changes SHARD [--from INDEX] [--follow]     what is written to a shard, in order
  redraft log dump DIR                                what is in a stopped node's log
  redraft image dump DIR                              what is in its data on disk
  redraft repair DIR                                  go on with what can be read of a damaged directory
  redraft recover --dir DIR                           go on with one node when the majority is gone for good
  redraft completion bash | zsh | fish                have a shell complete all this
  redraft --version
  redraft --help
"""

MODULES = {
    "completion": "completion",
    "check": "check",
    "top": "top",
    "changes": "changes",
    "backup": "backup",
    "restore": "restore",
    "cluster": "create",
    "server": "server",
    "local": "local",
    "log": "log_dump",
    "export": "export_data",
    "image": "image_dump",
    "import": "import_data",
    "recover": "recover",
    "repair": "repair",
}
"""The module of each sub-command. It is imported on demand: a server needs many modules, `redraft status` few."""


HELP = ("-h", "--help", "help")
LISTINGS = ("log", "image", "changes", "completion", "status", "members", "shards", "table", "diff", "moves")
"""Subcommands whose only job is to print, so that a reader may stop early."""
BROKEN_PIPE = 141
"""The exit status of any other subcommand whose output is closed: it may not have finished. As for SIGPIPE."""
VERSION = ("-v", "--version", "version")


def load(words: list[str]) -> None:
    """Load what the command line needs, so that only little is left to be loaded once it runs."""
    if words and words[0] not in (*HELP, *VERSION):
        import_module(f"redraft.cli.commands.{MODULES.get(words[0], 'cluster')}")


def main(argv: list[str] | None = None) -> int:
    """Run the command line; its exit status."""
    words = sys.argv[1:] if argv is None else argv
    status = None
    try:
        status = _run(words)
        sys.stdout.flush()
        return status
    except UserError as error:
        print(redact_arguments(str(error), words), file=sys.stderr)
        return error.exit_code
    except RedraftError as error:
        print(redact_arguments(f"redraft: {error}", words), file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    except BaseExceptionGroup as group:
        if group.split(KeyboardInterrupt)[1] is not None:
            raise
        return 130  # Ctrl-C has ended tasks of trio
    except BrokenPipeError:
        # Whoever read the output wants no more of it (head, less); the flush at the exit must not complain again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        if status is not None:
            return status
        return 0 if not words or words[0] in LISTINGS or {*words} & {*HELP, "--print-config"} else BROKEN_PIPE


def _run(words: list[str]) -> int:
    if not words or words[0] in HELP:
        print(USAGE, end="")
        return 0
    if words[0] in VERSION:
        print(f"redraft {__version__}")
        return 0
    if words[0] in MODULES:
        run: Callable[[list[str]], int] = import_module(f"redraft.cli.commands.{MODULES[words[0]]}").run
        return run(words[1:])
    from redraft.cli.commands import cluster

    if words[0] in cluster.COMMANDS:
        return cluster.run(words[0], words[1:])
    raise UserError(f"redraft: there is no command '{words[0]}'; see redraft --help", exit_code=2)


if __name__ == "__main__":
    sys.exit(main())
