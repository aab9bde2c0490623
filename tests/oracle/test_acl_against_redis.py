"""ACL rules, commands and errors agree with redis-server: on one node, at a follower, and at a node lacking shards."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from random import Random
from typing import Any

import pytest

from redraft.commands.command import all_categories
from redraft.commands.modules import module_categories
from support.acl import CALL, COMMANDS, Place, sample
from support.processes import Connection, RedisServer

pytestmark = pytest.mark.redis_server

RULES = [
    "on", "off", ">p", ">q", "<p", "nopass", "resetpass", "#" + "a" * 64, "!" + "a" * 64, "#A", "reset", "''", "what",
    "skip-sanitize-payload", "~ok*", "%R~s*", "%W~s*", "%w~ok[12]", "%R~*", "allkeys", "resetkeys", "%X~a", "%~a",
    "'~a b'", "&ok*", "&s?", "allchannels", "resetchannels", "+@all", "allcommands", "nocommands", "+@read", "-@write",
    "+@fast", "-@string", "+@nosuch", "+get", "-GET", "+set", "+eval", "-exec", "+nosuch", "-select", "+select|0",
    "-select|0", "+get|", "+client", "-client|getname", "+client|nosuch", "+client|id|1", "(+@write ~s*)",
    "'(+@all %R~ok* &s1)'", "(+get", "(on)", "clearselectors",
]  # fmt: skip
DATA_CALLS = [
    "GET ok1", "GET s1", "SET ok2 v", "SET s1 v", "SET s2 w GET", "STRLEN s1", "MSET ok1 a s1 b", "MGET ok1 ok2 s2",
    "COPY ok1 s2 REPLACE", "DEL ok2 s2", "INCR s3", "BITFIELD s1 GET u8 0", "BITFIELD s1 SET u8 0 65", "SELECT 0",
    "SUNIONSTORE ok4 s4 ok5", "PUBLISH ok1 m", "PUBLISH s1 m", "PING",
]  # fmt: skip
OTHER_CALLS = [
    "SORT ok6 BY s*", "SORT ok6 BY s", "SORT_RO ok6 GET #", "SORT ok6 STORE s6", "CLIENT GETNAME", "ACL WHOAMI",
    "AUTH u p", "AUTH u wrong", "HELLO 2 AUTH nobody p", "GET", "SELECT 99",
]  # fmt: skip
VARYING = (b"age-seconds", b"client-info", b"entry-id", b"timestamp-created", b"timestamp-last-updated")
STRICTER = {"sync", "psync"}
"""These also need read access to all keys."""


class Both:
    """One connection to each server."""

    def __init__(self, place: Place, redis: RedisServer, version: str) -> None:
        for world in place.fleet.worlds.values():
            place.run(world.connect(), f"CONFIG SET redis-version {version}")
        self._place = place
        self._ours = place.world.connect()
        self.theirs = Connection(redis.port)

    def ask(self, *lines: str | list[bytes]) -> tuple[list[Any], list[Any]]:
        calls = [[word.encode() for word in shlex.split(each)] if isinstance(each, str) else each for each in lines]
        has_login = any(b"AUTH" in call[:3] for call in calls)  # Redis 8.8 can omit its error in a pipeline
        theirs = [self.theirs(*call) for call in calls] if has_login else self.theirs.pipeline(calls)
        return self._place.run(self._ours, *calls), theirs

    def agree(self, *lines: str | list[bytes]) -> None:
        for line, ours, theirs in zip(lines, *self.ask(*lines), strict=True):
            assert comparable(ours) == comparable(theirs), (line, self.ask("RESET", "ACL LIST"))

    def close(self) -> None:
        self._ours.hang_up()
        self.theirs.close()


def comparable(reply: Any) -> Any:
    """A reply without times, addresses and command rules, which Redis 7.0 lists in the order of a hash table."""
    if isinstance(reply, list):
        pairs = zip([None, *reply], reply, strict=False)
        return [comparable(each) for name, each in pairs if name not in VARYING]
    return re.sub(rb"[+-]@all( [+-][^ )]+)*", b"", reply) if isinstance(reply, bytes) else reply


in_each_place = pytest.mark.parametrize(
    ("oracle_name", "pair"), [*(("redis_server", each) for each in Place.KINDS), ("redis8", "8 shards")], indirect=True
)


@pytest.fixture
def pair(request: pytest.FixtureRequest, oracle: RedisServer, redis_version: str) -> Iterator[tuple[Both, Both]]:
    """The connections of the default user and of the user `u`."""
    place = Place(request.param)
    with closing(Both(place, oracle, redis_version)) as admin, closing(Both(place, oracle, redis_version)) as user:
        admin.agree("FLUSHALL", "ACL LOG RESET", "ACL SETUSER u reset on >p +@all ~ok*")
        user.agree("AUTH u p")
        yield admin, user
        admin.theirs("ACL", "DELUSER", "u")


@pytest.mark.slow
@in_each_place
def test_random_rules_and_calls_agree(pair: tuple[Both, Both]) -> None:
    (admin, user), random = pair, Random(1)
    for number, rule in enumerate(random.sample(RULES, len(RULES))):
        if number % 6 == 0:
            admin.agree("ACL SETUSER u reset on >p +@all ~ok*")
        one, other, third = random.sample(DATA_CALLS, 3)
        admin.agree(f"ACL SETUSER u {rule}", f"ACL SETUSER u {' '.join(random.sample(RULES, 2))}")
        admin.agree("ACL GETUSER u", "ACL LIST", *(f"ACL DRYRUN u {call}" for call in DATA_CALLS + OTHER_CALLS))
        user.agree(*random.sample(DATA_CALLS + OTHER_CALLS, 5), "MULTI", one, other, "EXEC")
        user.agree(f"EVAL '{CALL}' 0 {third}", f"EVAL_RO 'return redis.acl_check_cmd(unpack(ARGV))' 0 {one}")
        ours, theirs = admin.ask("ACL LOG 20", "ACL LOG RESET")
        assert sorted(comparable(ours[0])) == sorted(comparable(theirs[0]))


@pytest.mark.slow(quick_cases=1)
@in_each_place
def test_a_change_between_multi_and_exec_agrees(pair: tuple[Both, Both], redis_version: str) -> None:
    admin, user = pair
    admin.agree("ACL SETUSER u allkeys allchannels")
    user.agree("MULTI", "INCR ok1", "INCR s1", "DEL ok1", "PUBLISH c m", "INCR ok2")
    keys = "" if redis_version == "auto" else "resetkeys ~ok*"  # Redis 8.8 does not check the keys again
    admin.agree(f"ACL SETUSER u {keys} resetchannels -del")
    user.agree("EXEC", "RESET", "ACL WHOAMI")
    admin.agree("MGET ok1 ok2 s1", "ACL LOG", "ACL USERS", "ACL DELUSER u nobody", "ACL GETUSER u")


@pytest.mark.slow
@pytest.mark.parametrize("pair", ["one node"], indirect=True)
def test_the_categories_and_key_access_of_every_command_agree(pair: tuple[Both, Both]) -> None:
    admin, _ = pair
    known = {name.decode() for name in admin.theirs("COMMAND", "LIST")}
    samples = [sample(each) for each in COMMANDS if each.name in known - STRICTER or each.name.startswith("debug|")]
    dry_run = [b"ACL", b"DRYRUN", b"u"]
    for category in [each for each in all_categories() if each not in module_categories()]:  # the oracles lack modules
        admin.agree(f"ACL SETUSER u reset ~* &* +@{category}")
        replies = zip(samples, *admin.ask(*(dry_run + each.argv for each in samples)), strict=True)
        different = {each.argv[0] for each, ours, theirs in replies if (ours == b"OK") != (theirs == b"OK")}
        assert different <= ({b"WAIT", b"WAITAOF"} if category == "blocking" else set()), category
    for rules in ("", "%R~s*", "%W~s*", "%R~s* %W~s?"):
        admin.agree(f"ACL SETUSER u reset +@all ~ok* {rules}")
        admin.agree(*(dry_run + each.with_key(at, b"s1") for each in samples for at in each.keys))
    admin.agree(*(dry_run + each.argv for each in samples))
