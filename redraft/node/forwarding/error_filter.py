"""Mistakes in the midst of a pipeline at a node that may not serve data: they are sifted out.

Theory. A command that nobody knows, or that has the wrong number of arguments, changes nothing, and its answer depends
on nothing that stands before it. But if it were answered in its place, each command between two mistakes would travel
to the leader and back by itself. So the mistakes are refused at once, the other commands are executed as a pipeline of
their own (a *part*, see `spread`), and the client gets all replies in its order.

Example. Of `GET a`, `NOSUCH`, `GET`, `GET b`, the second and the third are refused, and `GET a`, `GET b` are one run.

What this leaves out: sessions that are not plain or are sent to the leader (`redirect`), and commands that name no key
or go alone: sifting ends before the first of those.
"""

from __future__ import annotations

from itertools import compress, groupby
from operator import not_
from typing import TYPE_CHECKING, Protocol

from redraft.resp.encoder import encode_errors

if TYPE_CHECKING:
    from redraft.commands.table import CommandTable
    from redraft.node.admission.redirect import Redirect
    from redraft.node.clients.session import Session
    from redraft.node.dispatch.resolver import Resolver
    from redraft.node.routing.scatter_gather import Spreads
    from redraft.node.stats.counters import NodeStatistics

MOST_AT_ONCE = 1000
"""The most commands that are sifted at a time: about two milliseconds of a turn."""
MOST_IN_A_ROW = 16
"""More mistakes in a row than this are not sifted: refusing them together is cheap enough."""


class Host(Protocol):
    """What this module needs from the node."""

    place: int
    plain: bool
    redirect: Redirect
    resolver: Resolver
    spreads: Spreads
    statistics: NodeStatistics
    table: CommandTable


class Sieve:
    """Takes mistakes out of the pipelines that come to one side of a node."""

    def __init__(self, node: Host) -> None:
        self._node = node

    def takes(self, session: Session, commands: list[list[bytes]], start: int) -> bool:
        """Take over the commands from `start` on, if a mistake stands between two others. Returns whether it did: the
        session then waits, and what was not sifted is in its backlog."""
        node = self._node
        is_guest = session.is_guest and session.whole is None
        if not (session.plain and node.plain) or is_guest or node.redirect.applies_to(session):
            return False
        mistakes = self._mistakes(commands, start)
        if sum(not is_mistake for is_mistake, _ in groupby(mistakes)) < 2:
            return False
        end = start if session.segments else start + len(mistakes)  # the part must see what was written before
        if sifted := commands[start:end]:
            texts = node.resolver.refusals(session, list(compress(sifted, mistakes)), 0, len(sifted))
            node.statistics.errors.count_all(texts)
            others = list(compress(sifted, map(not_, mistakes)))
            if not mistakes[-1]:
                session.last_command = node.table.by_name[others[-1][0]]
            refusals = encode_errors(texts).splitlines(keepends=True)
            node.spreads.begin_sifted(session, node.place, others, mistakes, refusals)
        session.backlog.extend(commands[end:])
        return True

    def _mistakes(self, commands: list[list[bytes]], start: int) -> list[bool]:
        """Whether each command from `start` on is a mistake, as far as they can be sifted. Within a pipeline only a
        mistake begins a search."""
        by_name, resolver = self._node.table.by_name, self._node.resolver
        mistakes: list[bool] = []
        for position in range(start, min(start + MOST_AT_ONCE, len(commands))):
            argv = commands[position]
            command = by_name.get(argv[0])
            if command is None:
                if not resolver.is_unknown(argv[0]):
                    break
                mistakes.append(True)
            elif command.goes_alone or not command.first_key:
                break
            else:
                mistakes.append(not command.accepts(len(argv)))
            if (start and not mistakes[0]) or (position == start + MOST_IN_A_ROW and False not in mistakes):
                break
        return mistakes
