"""The subcommands by task, for `redraft --help` and docs/reference/cli.md.

Every subcommand is in one group. Common groups and commands come first. Where several commands do one job, the first
is the one to learn, and the summaries of the others say when they are needed. This module imports no subcommand, so
that the help prints at once.
"""

from __future__ import annotations

from typing import NamedTuple

from redraft.common.spelling import nearest


class Command(NamedTuple):
    """A subcommand as the help lists it."""

    name: str
    summary: str
    verbs: tuple[str, ...] = ()
    """The words that select what it does, if they follow its name."""

    @property
    def spelling(self) -> str:
        """The name, with the verb if there is only one."""
        return " ".join((self.name, *self.verbs)) if len(self.verbs) == 1 else self.name


class Group(NamedTuple):
    """The subcommands of one task."""

    title: str
    commands: tuple[Command, ...]
    note: str = ""
    """A sentence that applies to the whole task; code is in backticks."""


GROUPS = (
    Group("Run", (
        Command("local", "try a cluster on this machine, as in: redraft local --dir demo"),
        Command("server", "run one node, or a gateway"),
        Command("cluster", "form a cluster of nodes that were started with --await-cluster", ("create",)),
        Command("config", "get, set or unset a setting on all nodes", ("get", "set", "unset")),
    )),
    Group("Inspect", (
        Command("health", "say in one line whether the cluster is healthy"),
        Command("status", "show each node's state, and what to do about lost nodes"),
        Command("top", "watch the nodes and their load"),
        Command("shards", "list the shards with their leaders, sizes and load"),
        Command("members", "list the nodes with their ids and addresses"),
        Command("check", "measure write throughput and latency", ("perf",)),
    )),
    Group("Grow and shrink", (
        Command("split", "divide a shard, so that more nodes share its data and load"),
        Command("rebalance", "even out replicas across nodes, and keys across shards"),
        Command("remove", "take a node out of the cluster, whether or not it is running"),
    ), "To add a node, start it with `--join HOST:PORT`."),
    Group("Protect data", (
        Command("backup", "take a backup; list or verify the existing ones", ("list", "verify")),
        Command("restore", "bring back the data of a backup, or of a point in time"),
        Command(
            "standby", "keep a live copy in another cluster, and switch over to it",
            ("follow", "status", "switchover", "promote", "rejoin"),
        ),
    )),
    Group("Move data in and out", (
        Command("import", "copy data from a running Redis, an RDB file or an AOF"),
        Command("export", "write all data to a file that Redis can load"),
        Command("changes", "print a shard's committed writes in order"),
    )),
    Group("Repair and debug", (
        Command("repair", "salvage a stopped node's corrupt data directory"),
        Command("recover", "force a new cluster after a majority of the nodes is lost for good"),
        Command("transactions", "list undecided cross-shard transactions and their keys"),
        Command("table", "show the cluster's metadata: nodes, shards and settings"),
        Command("diff", "compare two versions of that metadata"),
        Command("log", "print a stopped node's Raft log", ("dump",)),
        Command("image", "print the keys on a stopped node's disk", ("dump",)),
    )),
    Group("Place data and nodes by hand", (
        Command("move", "migrate chosen slots to a shard"),
        Command("moves", "list the slot migrations"),
        Command("cancel", "cancel slot migrations"),
        Command("merge", "migrate all slots of one shard to another"),
        Command("unsplit", "undo a split"),
        Command("replicas", "put a shard's replicas on chosen nodes"),
        Command("transfer-leader", "make a node the leader of a shard"),
        Command("balance-leaders", "undo transfer-leader"),
        Command("promote", "make a learner a voter"),
        Command("replace", "swap a node for one that has joined, in one membership change"),
        Command("leave", "like remove, for a script that knows the node's address but not its id"),
    ), "These are rarely needed: `split`, `rebalance` and `remove` cover the common cases."),
    Group("Set up tools", (
        Command("completion", "print a completion script for bash, zsh or fish"),
        Command("zone", "in a Kubernetes pod, print the zone of a machine"),
    )),
)  # fmt: skip
COMMANDS = {command.name: command for group in GROUPS for command in group.commands}

_HEAD = "usage: redraft COMMAND [ARGUMENT ...]"
_FOOT = """\
redraft help COMMAND shows a command's flags and examples, and redraft --version the version.
Commands connect to 127.0.0.1:6379, or to the node or gateway given with -a HOST:PORT."""


def help_text() -> str:
    """The text of `redraft --help`."""
    width = max(len(command.spelling) for command in COMMANDS.values())
    blocks = []
    for group in GROUPS:
        lines = [f"  {command.spelling:<{width}}  {command.summary}" for command in group.commands]
        notes = [f"  {group.note.replace('`', '')}"] if group.note else []
        blocks.append("\n".join((f"{group.title}:", *lines, *notes)))
    return "\n\n".join((_HEAD, *blocks, _FOOT))


def nearest_command(word: str) -> str:
    """The command that an unknown first word may stand for, also if it is a verb alone; empty if none is close."""
    meanings = {verb: f"{name} {verb}" for name, command in reversed(COMMANDS.items()) for verb in command.verbs}
    for verb in ("get", "set", "unset", "list"):  # alone, these are more likely meant for keys
        del meanings[verb]
    meanings |= {name: command.spelling for name, command in COMMANDS.items()} | {
        "help": "help",
        "version": "--version",
    }
    return meanings.get(nearest(word, meanings), "")
