"""A gateway forwards the reads and scripts of many clients together, and no client pays for another's call."""

import hiredis
import pytest

from redraft.commands.errors import RETURNED
from redraft.levels import NEWEST
from redraft.node.forwarding import request_batcher
from redraft.resp.budget import UNMETERED_BYTES
from support.fleet import say
from support.gateways import GatewayFleet
from support.shards import OneShardWorld, ShardedWorld
from support.work import counting

MANY = 12
POP = "EVAL return(redis.call('LPOP',KEYS[1])) 1 {a}jobs"
LARGE = b"x" * (UNMETERED_BYTES + 1)


class Setup:
    def __init__(self, world, clients=MANY):
        self.fleet = GatewayFleet(world, cluster_secret="secret")
        self.gateway = self.fleet.add_gateway()
        self.clients = [self.gateway.connect() for _ in range(clients)]
        self.requests = []
        peers = self.gateway.node.peers
        send = peers.send_request
        peers.send_request = lambda to, request: (self.requests.append(request), send(to, request))

    def prepare(self, *words):
        client = self.fleet[1].connect()
        client.send(hiredis.pack_command(words))
        self.fleet.settle()
        return client.replies()[0]

    def ask(self, *lines):
        """Have each client send the lines, with its number in place of `#`."""
        for number, client in enumerate(self.clients):
            client.ask(*[line.replace("#", str(number)) for line in lines])

    def replies(self):
        self.fleet.settle()
        return [client.replies() for client in self.clients]


@pytest.fixture(params=[OneShardWorld, ShardedWorld])
def setup(request):
    return Setup(request.param)


def test_reads_of_different_commands_are_one_request(setup):
    setup.prepare("HSET", "{a}hash", "f", "v")
    setup.prepare("MSET", *[word for number in range(MANY) for word in (f"{{a}}{number}", number)])
    setup.ask("GET {a}#", "HGETALL {a}hash", "LLEN {a}hash")
    for number, (value, fields, error) in enumerate(setup.replies()):
        assert (value, fields, str(error)[:9]) == (b"%d" % number, [b"f", b"v"], "WRONGTYPE")
    assert len(setup.requests) == 1


def test_reads_do_not_wait_for_the_writes_of_other_clients(setup):
    setup.fleet.cuts = {(1, 2), (1, 3)}
    for number, client in enumerate(setup.clients):
        client.ask("GET {a}k" if number % 2 else "SET {a}k v")
    assert setup.replies() == [[], [None]] * (MANY // 2)


def test_each_client_reads_before_its_own_writes(setup):
    for visit in (1, 2):
        setup.ask("HGETALL {a}#", "HINCRBY {a}# n #", "HLEN {a}#", "EXPIRE {a}# 100")
        before = [[b"n", b"%d" % number] if visit == 2 else [] for number in range(MANY)]
        assert setup.replies() == [[before[number], visit * number, 1, 1] for number in range(MANY)]
    assert len(setup.requests) == 2


def test_scripts_are_one_request_and_fail_separately(setup):
    setup.ask("EVAL return(ARGV[1]=='3')and(redis.error_reply('NO'))or(redis.call('INCR',KEYS[1])) 1 {a}n #")
    replies = [reply for (reply,) in setup.replies()]
    assert (str(replies.pop(3)), replies) == ("ERR NO", [*range(1, MANY)])
    assert len(setup.requests) == 1


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("lines", [["GET {a}k"], [POP], ["GET {a}k", "DEL {a}k"]])
def test_a_lone_client_sends_its_own_request_in_the_same_tick(setup, lines):
    setup.clients[0].ask(*lines)
    setup.gateway.tick()
    assert [(each.session, each.shared_reads) for each in setup.requests] == [(setup.clients[0].id, None)]


def test_slow_scripts_of_different_clients_share_an_entry(setup):
    raft = setup.fleet[1].node.shards[0].shard.raft
    setup.ask("EVAL return(redis.call('INCR',KEYS[1])) 1 b")
    setup.replies()
    clock, before = setup.fleet[1].clock, raft.last_index

    def slow_clock():
        clock.ns += 1_000_000
        return clock.ns

    setup.fleet[1].node.shards[0].shard.speculator._monotonic_ns = slow_clock
    setup.ask("EVAL return(redis.call('INCR',KEYS[1])) 1 b")
    assert setup.replies() == [[MANY + 1 + number] for number in range(MANY)]
    assert raft.last_index == before + 1


@pytest.mark.slow
@pytest.mark.parametrize("write", [[], ["INCR {a}n"]])
def test_a_large_value_is_read_by_its_client_alone(setup, write):
    setup.prepare("SET", "{a}5", LARGE)
    setup.ask("GET {a}#", *write)
    replies = setup.replies()
    assert [each[0] for each in replies] == [LARGE if number == 5 else None for number in range(MANY)]
    assert sorted(each[-1] for each in replies if write) == [*range(1, MANY * len(write) + 1)]
    assert [each.shared_reads for each in setup.requests] == [MANY] + [None] * MANY


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("position", [0, 5, MANY - 1])
def test_a_script_with_a_large_reply_runs_once_and_alone(setup, position):
    setup.prepare(*POP.split())
    jobs = [LARGE if number == position else b"%d" % number for number in range(MANY)]
    setup.prepare("RPUSH", "{a}jobs", *jobs, "left")
    setup.ask(POP)
    assert setup.replies() == [[job] for job in jobs]
    assert len(setup.requests) == 1 + MANY - position
    assert setup.prepare("LRANGE", "{a}jobs", 0, -1) == [b"left"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("failing", [range(MANY), [5]])
@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize("text", [RETURNED, RETURNED.replace(" is ", "\\nis ")])  # a reply's line breaks become spaces
def test_a_script_cannot_pass_for_a_returned_call(setup, is_known, failing, text):
    script = f"redis.call('INCR', KEYS[1]) return ARGV[1] == '1' and redis.error_reply('{text}') or 1"
    if is_known:  # its calls then run as a series
        setup.prepare("EVAL", script, 1, "{a}other", 0)
    for number, client in enumerate(setup.clients):
        client.send(hiredis.pack_command(("EVAL", script, 1, "a", int(number in failing))))
    expected = [RETURNED if number in failing else "1" for number in range(MANY)]
    assert [str(reply) for (reply,) in setup.replies()] == expected
    assert setup.prepare("GET", "a") == b"%d" % MANY


def test_sharing_resumes_some_time_after_calls_were_returned(setup):
    setup.prepare("SET", "{a}5", LARGE)
    setup.ask("GET {a}#")
    setup.replies()
    for wait_ms, requests in ((0, MANY), (request_batcher.BACKOFF_MS, 1)):
        setup.fleet.pass_time(wait_ms)
        setup.requests.clear()
        setup.ask("GET {a}small")
        assert (setup.replies(), len(setup.requests)) == ([[None]] * MANY, requests)


def test_a_key_that_has_just_expired_is_not_read(setup):
    setup.prepare("SET", "{a}5", "v", "PX", 10)
    setup.fleet[1].clock.ns += 20_000_000
    setup.ask("GET {a}#")
    assert setup.replies() == [[None]] * MANY


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("lines", [[POP], ["GET {a}#", "INCR {a}#", "STRLEN {a}#"], ["GET {a}#"]])
def test_calls_run_once_when_the_leader_dies(setup, lines, is_committed):
    setup.prepare("RPUSH", "{a}jobs", *range(MANY + 1))
    setup.prepare("MSET", *[word for number in range(MANY) for word in (f"{{a}}{number}", 100 + number)])
    setup.ask(*lines)
    setup.gateway.tick()
    setup.fleet._carry()
    setup.fleet.stalled.add((setup.gateway, 1))
    if not is_committed:
        setup.fleet.cuts = {(1, 2), (1, 3)}
    assert setup.replies() == [[]] * MANY
    setup.fleet.kill(1)
    setup.fleet.pass_time(3000)
    if lines == [POP]:
        assert sorted(int(job) for (job,) in setup.replies()) == [*range(MANY)]
        assert say(setup.fleet, setup.clients[0], "LLEN {a}jobs") == [1]
    else:
        assert setup.replies() == [[b"%d" % (100 + number), 101 + number, 3][: len(lines)] for number in range(MANY)]


def test_a_script_that_needs_another_shard_leaves_the_batch():
    setup = Setup(ShardedWorld)
    script = "return redis.call('INCR', ARGV[1] % 3 == 0 and 'b' or KEYS[1])"
    for number, client in enumerate(setup.clients):
        client.send(hiredis.pack_command(("EVAL", script, 1, "a", number)))
    replies = [reply for (reply,) in setup.replies()]
    assert sorted(replies) == sorted([*range(1, MANY // 3 + 1), *range(1, 2 * MANY // 3 + 1)])
    assert setup.requests[0].shared_reads == 0


def test_the_scripts_of_a_restricted_user_are_checked(setup):
    assert say(setup.fleet, setup.fleet[1].connect(), "ACL SETUSER u on nopass ~* +@all -incr") == [b"OK"]
    setup.fleet.pass_time(200)
    assert say(setup.fleet, setup.clients[4], "AUTH u x") == [b"OK"]
    setup.ask("EVAL return(redis.call('INCR',KEYS[1])) 1 {a}#")
    replies = [reply for (reply,) in setup.replies()]
    assert "incr" in str(replies.pop(4))
    assert replies == [1] * (MANY - 1)


def test_nothing_more_is_shared_until_all_nodes_support_it(setup, monkeypatch):
    monkeypatch.setattr(request_batcher, "SHARED_CALLS", NEWEST + 1)
    setup.ask("GET {a}#")
    assert (setup.replies(), len(setup.requests)) == ([[None]] * MANY, MANY)


LIMITER = "EVAL return{redis.call('INCR',KEYS[1]),redis.call('PEXPIRE',KEYS[1],60000),redis.call('PTTL',KEYS[1])} 1 l#"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "max_calls"),
    [(["GET c#"], 8), (["HGETALL s#", "HSET s# seen 1 page /a", "EXPIRE s# 1800"], 14), ([LIMITER], 84)],
    ids=["cache", "session", "limiter"],
)
def test_the_leader_stays_within_its_calls_for_each_command(lines, max_calls):
    setup = Setup(OneShardWorld, clients=25)
    leader, calls = setup.fleet[1], []
    for _ in range(2):
        setup.ask(*lines)
        setup.replies()

    def counted_tick(tick=leader.tick):
        with counting() as counts:
            tick()
        calls.append(counts["call"])

    leader.tick = counted_tick
    setup.ask(*lines)
    assert not any(isinstance(reply, Exception) for replies in setup.replies() for reply in replies)
    assert 0 < sum(calls) / (25 * len(lines)) <= max_calls
