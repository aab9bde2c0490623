"""Short simulation runs, and checks that the simulator is deterministic and detects violations.

Use `tools/simulate` for more and longer runs, and `tools/simulate --mutations` for all seeded bugs.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from redraft.assembly.commands import TABLE
from redraft.ids import FIRST_SHARD_GROUP
from sim.checkers.invariants import InvariantError
from sim.inspection.shell import ScriptError, Shell
from sim.inspection.trace import Trace
from sim.inspection.trace_html import page
from sim.machines.events import SECOND
from sim.runs.cluster import Cluster
from sim.runs.run import run
from sim.seeded_bugs.mutations import MUTATIONS, Mutation, find, mutate, simulate
from sim.workloads.any_commands import REDIS_8_FAMILIES, any_command, any_wait

ROOT = Path(__file__).resolve().parents[3]
VIRTUAL_SECONDS = 7.0


@pytest.mark.parametrize(("seed", "thorough"), [(6, True), (8, False), (31, False), (33, False), (42, False)])
def test_invariants_hold(seed: int, thorough: bool) -> None:
    """The seeds here and in the next two tests run quickly and cover most fault kinds."""
    outcome = run(seed, VIRTUAL_SECONDS, thorough=thorough)
    assert not outcome.violation, f"tools/simulate --seeds {seed} --minutes-virtual {VIRTUAL_SECONDS / 60}: {outcome}"
    assert outcome.operations > 0


@pytest.mark.parametrize(("seed", "shards"), [(4, 2), (8, 4)])
def test_invariants_hold_with_several_shards(seed: int, shards: int) -> None:
    outcome = run(seed, VIRTUAL_SECONDS, shards=shards)
    assert not outcome.violation, outcome.violation
    assert outcome.operations > 0


def test_invariants_hold_while_replicas_move() -> None:
    outcome = run(8, VIRTUAL_SECONDS, shards=3, copies=3)
    assert not outcome.violation, outcome.violation
    assert outcome.operations > 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_excess_clock_drift_only_makes_reads_stale(seed: int) -> None:
    outcome = run(seed, VIRTUAL_SECONDS, beyond_drift=True)
    assert not outcome.violation, outcome.violation


@pytest.mark.slow
def test_streams_send_every_command_of_the_table() -> None:
    random = Random(1)
    drawn = {any_command(random)[0].lower().decode("latin-1") for _ in range(20_000)}
    drawn |= {any_wait(random)[0].lower().decode() for _ in range(500)}
    drawn |= {any_command(random, REDIS_8_FAMILIES)[0].lower().decode("latin-1") for _ in range(20_000)}
    names = {command.name for command in TABLE if "|" not in command.name}
    names -= {
        command.name for command in TABLE if command.group in ("json", "search")
    }  # see `sim.workloads.search_workload`
    by_streams = {"readonly", "readwrite", "flushdb"}
    left_out = {"shutdown", "quit", "monitor", "flushall", "auth", "save", "debug", "migrate"}
    left_out |= {"subscribe", "psubscribe", "ssubscribe", "sync", "psync", "replconf"}
    left_out |= {"sentinel"}  # makes partitioned nodes disconnect their clients
    left_out |= {"restore-asking"}  # same as RESTORE
    left_out |= {"failover", "pfselftest"}  # faults transfer leadership directly; the self-test is slow
    by_clients = {
        "evalsha",
        "eval_ro",
        "evalsha_ro",
        "fcall",
        "fcall_ro",
    }  # `sim.workloads.clients` sends valid scripts
    assert names - drawn == by_streams | left_out | by_clients


@pytest.mark.slow
def test_a_run_is_the_same_under_every_hash_seed() -> None:
    runs = [
        simulate(ROOT, "--seeds", "7", "--minutes-virtual", "0.05", hash_seed=hash_seed).stdout.split(" s in ")[0]
        for hash_seed in ("1", "2")
    ]
    assert runs[0].startswith("seed 7: ok; ")
    assert runs[0] == runs[1]


def test_every_seeded_bug_still_applies_to_the_source() -> None:
    names = [mutation.name for mutation in MUTATIONS]
    assert len(names) == len(set(names)) >= 12
    for mutation in MUTATIONS:
        for file, text, _ in mutation.changes:
            assert (ROOT / "redraft" / file).read_text().count(text) == 1, (mutation.name, text)


def seeded_bug(name: str) -> Mutation:
    return next(each for each in MUTATIONS if each.name == name)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "first_seed"), [("expire-by-local-clock", 1), ("keys-left-behind", 3)])
def test_a_seeded_bug_is_found(name: str, first_seed: int, tmp_path: Path) -> None:
    mutation = seeded_bug(name)
    mutate(ROOT, mutation, tmp_path)
    count, violation = find(tmp_path, mutation, first_seed, max_seeds=20)
    assert count, "no seed shows it"
    assert violation


@pytest.mark.slow
def test_a_violation_fails_the_tool_and_prints_how_to_reproduce_it(tmp_path: Path) -> None:
    mutate(ROOT, seeded_bug("vote-not-synced"), tmp_path)
    done = simulate(tmp_path, "--seeds", "1", "--minutes-virtual", "0.1")
    assert done.returncode == 1
    assert "sends its vote for" in done.stdout
    assert "to reproduce: tools/simulate --seeds 1 --minutes-virtual 0.1 --trace" in done.stdout


def test_a_commit_without_a_majority_is_a_violation() -> None:
    cluster = Cluster(3)
    cluster.start()
    cluster.run(5 * SECOND)
    machines = list(cluster.machines.values())
    for machine in machines[:2]:
        machine.disk.durable[FIRST_SHARD_GROUP].restore(type(machine.disk.durable[FIRST_SHARD_GROUP].start)())
    with pytest.raises(InvariantError, match=r"durable only on \[3\]"):
        cluster.invariants.crashed()


def test_different_state_at_the_same_index_is_a_violation() -> None:
    cluster = Cluster(3)
    cluster.start()
    cluster.run(5 * SECOND)
    cluster.settle()
    cluster.machines[2].node.shards[0].shard.keyspace.databases[0].put(b"k", b"v")
    with pytest.raises(InvariantError, match="have different state"):
        cluster.invariants.digest(cluster.machines[2])


@pytest.mark.slow
def test_a_cluster_can_be_driven_manually() -> None:
    shell = Shell()
    shell.line("cluster 3 pre-vote=off election-timeout=500 heartbeat-interval=50")
    shell.line("until leader")
    shell.line("bind")
    assert shell.line("propose $F1 SET k v") == "OK"
    leader = int(shell.names["L"])
    shell.line("pause $L")
    shell.line("run 1500")
    shell.line("until leader")
    assert shell.line("propose $F1 GET k") == "v"
    shell.line("resume $L")
    shell.line("cut $F1 $F2")
    shell.line("heal")
    state = json.loads(shell.line("state $L"))
    assert state["node"] == leader
    assert state["shard"]["conf"]["voters"] == [1, 2, 3]
    assert state["keyspace"]["keys"]["0"]["k"]["type"] == "string"
    assert any(entry.endswith(": SET k v") for entry in state["log"]["1"])
    whole = json.loads(shell.line("state $L node.shards[0]"))
    assert whole["shard"]["raft"]["_log"]["committed"] == state["shard"]["commit"]
    assert json.loads(shell.line("state $L node.shards[0].shard.applied"))["index"] == state["shard"]["applied"]
    with pytest.raises(ScriptError, match="Shard has no soul"):
        shell.line("state $L node.shards[0].shard.soul")
    assert "leader" in shell.line("status")
    assert "──▶" in shell.line("trace 200")
    assert shell.line("step 3")
    with pytest.raises(ScriptError, match="no action 'explode'"):
        shell.line("explode 1")


@pytest.mark.slow
def test_a_trace_renders_as_html() -> None:
    trace = Trace()
    outcome = run(5, 3.0, trace=trace)
    text = page(trace.cut(0, 2), {}, outcome.line())
    assert text.count("<line") > 20
    assert "m1" in text
    assert "<rect" in text
    assert len(trace.lines()) > 50


@pytest.mark.slow
def test_workers_use_the_profiles_and_faults_of_the_command_line() -> None:
    command = [sys.executable, str(ROOT / "tools" / "simulate"), "--minutes-virtual=0.05", "--seeds=1"]
    command += ["--profile=core", "--profile=light", "--only=kill"]
    outputs = [subprocess.check_output([*command, f"--jobs={jobs}"], text=True) for jobs in (1, 2)]
    assert len({output.split()[3] for output in outputs}) == 1, "the digests differ"


@pytest.mark.slow
def test_the_interactive_tool_reads_lines() -> None:
    command = [sys.executable, str(ROOT / "tools" / "simulate"), "--interactive"]
    lines = "until leader\npropose 1 SET k v\nnonsense\nquit\n"
    done = subprocess.run(command, input=lines, capture_output=True, text=True, check=True)
    assert "OK" in done.stdout
    assert "there is no action 'nonsense'" in done.stdout
