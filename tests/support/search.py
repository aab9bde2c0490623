"""Clusters for search tests, and a small catalog."""

from __future__ import annotations

import shlex

import hiredis

from support.cross_shard import LAYOUTS, sharded_fleet
from support.fleet import Fleet
from support.processes import as_bytes
from support.shards import OneShardWorld, know_each_other

ALL_LAYOUTS = ("one shard", *LAYOUTS)
CATALOG = [
    "FT.CREATE shop PREFIX 1 item: SCHEMA name TEXT WEIGHT 2 about TEXT tags TAG INDEXMISSING price NUMERIC at GEO",
    "HSET item:1 name 'Red running shoes' about 'light shoes for runners' tags sport,Sale price 60 at 13.4,52.5",
    "HSET item:2 name 'Blue shoe' about 'a red lace' tags sale price 25.5 at 13.5,52.5",
    "HSET item:3 name 'Rain coat' about 'runs large' tags 'out door,a-b' price 120 at 2.35,48.85",
    "HSET item:4 name 'Red hat' price 25.5",
    "HSET item:5 name 'Red herring' price free",
    "HSET other:1 name 'Red shoes' price 1",
]


def search_fleet(layout: str, **settings: object) -> Fleet:
    """A cluster with one of `ALL_LAYOUTS`. With one shard, node 2 is a follower."""
    if layout in LAYOUTS:
        return sharded_fleet(layout, **settings)
    fleet = Fleet(world=OneShardWorld, **settings)
    fleet.elect()
    know_each_other(fleet)
    return fleet


class Caller:
    """A client that takes shell-quoted lines, or tuples of words."""

    def __init__(self, fleet: Fleet, node: int = 2) -> None:
        self.fleet, self.client = fleet, fleet[min(node, len(fleet.worlds))].connect()

    def send(self, *commands) -> None:
        """Send commands in one chunk."""
        argvs = [shlex.split(each) if isinstance(each, str) else each for each in commands]
        self.client.send(b"".join(hiredis.pack_command(tuple(map(as_bytes, each))) for each in argvs))

    def replies(self) -> list:
        """The replies that arrive without time passing."""
        self.fleet.settle()
        return self.client.replies()

    def __call__(self, *commands):
        """The reply to the last command."""
        self.send(*commands)
        replies = self.replies()
        assert len(replies) == len(commands), replies
        return replies[-1]

    def ids(self, query: str, *options, index: str = "shop") -> str:
        """The last character of each key that a query finds, in order."""
        reply = self(("FT.SEARCH", index, query, "NOCONTENT", "DIALECT", 2, *options))
        assert isinstance(reply, list), reply
        return "".join(key.decode()[-1] for key in reply[1:])


class Both(Caller):
    """Requires the same reply from one shard and from four remote ones."""

    def __init__(self):
        super().__init__(search_fleet("one shard"))
        self._other = Caller(search_fleet("remote"))

    def __call__(self, *commands):
        reply, other = super().__call__(*commands), self._other(*commands)
        assert repr(reply) == repr(other)
        return reply
