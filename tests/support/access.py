"""In-process clusters that restart from configuration files, and probes of who can log in to them."""

from __future__ import annotations

from typing import Any

from redraft.cli.commands.check_config import validate
from redraft.config.settings import Settings
from redraft.levels import NEWEST
from support.acl import Argv, send
from support.fleet import Fleet

ALL = "~* &* +@all"
ADMIN = f"user admin on >root {ALL}\n"


def restart(fleet: Fleet, node: int, *arguments: object) -> None:
    """Restart a node with a command line, without letting time pass."""
    fleet.kill(node)
    fleet[node].settings = Settings.from_command_line([*map(str, arguments)])
    validate(fleet[node].settings)
    fleet.start(node)


def restart_all(fleet: Fleet, *arguments: object) -> Fleet:
    """Restart all nodes with one command line, and let them settle."""
    for node in fleet.worlds:
        restart(fleet, node, *arguments)
    return settled(fleet)


def settled(fleet: Fleet) -> Fleet:
    """Let time pass until the metadata group has a leader and the nodes have committed their files."""
    groups = [each.node.config for each in fleet.worlds.values()]
    for _ in range(100):
        if all(each.raft.leader_id and each.metadata.level == NEWEST for each in groups):
            break
        groups[0].raft.campaign()
        fleet.pass_time(100)
    fleet.pass_time(100)
    return fleet


def founded(size: int, *arguments: object) -> Fleet:
    """A cluster whose nodes first start with a command line."""
    fleet = Fleet(size)
    for world in fleet.worlds.values():
        world.access_state = None
    return restart_all(fleet, *arguments)


def run(fleet: Fleet, node: int, *calls: Argv | str) -> list[Any]:
    """Send a pipeline on a new connection and return the replies."""
    client = fleet[node].connect()
    send(client, *calls)
    fleet.pass_time(50)
    return client.replies()


def administer(fleet: Fleet, node: int, *calls: Argv | str) -> None:
    """Run commands that must succeed as the user of `ADMIN`."""
    replies = run(fleet, node, "AUTH admin root", *calls)
    assert len(replies) == len(calls) + 1
    assert not any(isinstance(each, Exception) for each in replies), replies


def accepting(fleet: Fleet, password: str, user: str = "default") -> list[int]:
    """The nodes that accept a login."""
    return [
        node for node, each in fleet.worlds.items() if each.node.users.authenticate(user.encode(), password.encode())
    ]
