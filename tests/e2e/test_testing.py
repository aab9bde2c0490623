"""`redraft.testing`, as an application uses it."""

from __future__ import annotations

import os
import re
import runpy
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
import redis

from redraft import testing
from redraft.testing import ports
from redraft.testing.launcher import LoggedProcess, spawn, spawn_piped

MANUAL = Path(__file__).parents[2] / "docs" / "reference" / "testing-applications.md"
FAILOVER, FIXTURE = re.findall(r"```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)
CLUSTER_TEST = """
@pytest.mark.parametrize("redraft_options", [{"size": 1, "requirepass": "a b", "initial_shards": 2}])
def test_the_gateway(redraft_cluster):
    assert redraft_cluster.url == redraft_cluster.gateway.url
    assert redis.Redis.from_url(redraft_cluster.url).dbsize() == 0
"""
KILLED_TEST = """
import os, signal, sys
sys.modules.update(pytest=None, redis=None, psutil=None)  # not runtime dependencies
from redraft import testing
with testing.node(directory=sys.argv[1]) as node:
    os.kill(node.pid, signal.SIGSTOP)
    if not os.fork():
        print(node.pid, os.getpid(), flush=True)
    signal.pause()
"""


@pytest.mark.slow
def test_the_manuals_failover_example_runs_and_leaves_nothing(tmp_path, monkeypatch):
    (tmp_path / "example.py").write_text(FAILOVER)
    (tmp_path / "trio.py").write_text("raise SystemExit('a module of the application')")
    monkeypatch.chdir(tmp_path)
    cluster = runpy.run_path("example.py")["cluster"]
    assert not any(each.is_running or each.log.parent.exists() for each in [*cluster.nodes, cluster.gateway])
    assert sorted(os.listdir()) == ["example.py", "trio.py"]


@pytest.mark.slow
def test_the_fixtures_work_in_another_project(tmp_path):
    (tmp_path / "conftest.py").write_text(re.search("`(pytest_plugins.*?)`", MANUAL.read_text())[1])
    (tmp_path / "test_application.py").write_text(FIXTURE + CLUSTER_TEST)
    command = [sys.executable, "-m", "pytest", "--basetemp", tmp_path / "temp"]
    output, _ = spawn_piped(command, cwd=tmp_path, env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}).communicate()
    assert "2 passed" in output, output


@pytest.mark.slow
def test_a_restarted_member_lets_the_cluster_survive_the_next_failure():
    with testing.cluster(recommended=True, initial_shards=2) as cluster:
        redis.Redis.from_url(cluster.url, socket_timeout=120).execute_command("ACL SETUSER default >changed")
        first = cluster.leader(2)
        first.stop()
        second = cluster.leader(2)
        assert second is not first
        assert cluster.url != first.url
        first.restart()
        cluster.wait_ready()
        second.kill()
        third = cluster.leader(2)
        assert redis.Redis.from_url(cluster.url, password="changed", socket_timeout=120).dbsize() == 0
        with pytest.raises(ValueError, match="no shard 3"):
            cluster.leader(3)
        third.kill()
        with pytest.raises(TimeoutError, match="with 1 of 3 nodes running, shard 2 has no leader"):
            cluster.leader(2, seconds=0)
        with pytest.raises(testing.ProcessError, match="is not ready after 0 s"):
            cluster.wait_ready(seconds=0)


@pytest.mark.slow
def test_a_failed_start_reports_the_log():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        message = rf"(?s)n1 did not start: it exited with status 1\. Its log:\n.*{port}"
        with pytest.raises(testing.ProcessError, match=message), testing.node(http_port=port):
            pass


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"size": 0}, "size must be"),
        ({"port": 0}, "controls the option port"),
        ({"appendfsync": "often"}, "appendfsync"),
        ({"no_such": 1}, "no-such"),
        ({}, "is not empty"),
    ],
)
def test_invalid_arguments_start_nothing(tmp_path, arguments, message):
    (tmp_path / "file").touch()
    with pytest.raises(ValueError, match=message), testing.cluster(directory=tmp_path, **arguments):
        pass
    assert os.listdir(tmp_path) == ["file"]


@pytest.mark.slow
def test_a_suspended_node_ends_with_a_killed_test_process_whose_fork_survives(tmp_path):
    with spawn([sys.executable, "-c", KILLED_TEST, tmp_path], stdout=subprocess.PIPE) as test:
        node, fork = (psutil.Process(int(pid)) for pid in test.stdout.readline().split())
        started = [node, *node.children()]
        test.kill()
    try:
        testing.wait_until(lambda: not any(os.path.exists(f"/proc/{each.pid}/exe") for each in started))
    finally:
        for each in (node, fork):
            with suppress(psutil.NoSuchProcess):
                each.kill()


def test_a_process_outlives_the_thread_that_started_it_and_its_siblings(tmp_path):
    with ThreadPoolExecutor() as pool:
        process = pool.submit(LoggedProcess, ["sleep", "infinity"], tmp_path / "log", "sleep").result()
    assert [spawn(["true"]).wait() for _ in range(2)] == [0, 0]
    assert process.stop() == -signal.SIGTERM


def test_a_process_is_judged_by_its_own_output_even_after_it_exits(tmp_path):
    for word in ("first", "second"):
        process = LoggedProcess(["echo", word], tmp_path / "log", "echo")
        process.wait()
        process.wait_printed(word)
    with pytest.raises(testing.ProcessError, match="echo did not print 'first'"):
        process.wait_printed("first")


def test_polling_returns_the_result_or_names_the_ignored_error():
    assert testing.wait_until([7, 0, None].pop, interval_seconds=0) == 7
    with pytest.raises(TimeoutError, match="no item after 0 s") as raised:
        testing.wait_until([].pop, "no item", 0, ignoring=(IndexError,))
    assert isinstance(raised.value.__cause__, IndexError)


@pytest.mark.slow
@pytest.mark.parametrize("recommended", [None, True])
def test_a_single_shard_gets_the_requested_replicas(recommended):
    with testing.cluster(2, replicas=1, requirepass=None, recommended=recommended) as cluster:
        assert redis.Redis("127.0.0.1", port=cluster.nodes[0].port).config_get("replicas") == {"replicas": "1"}
        assert not any("using replicas 3" in each.log.read_text() for each in cluster.nodes)


def test_a_single_node_has_no_gateway():
    with pytest.raises(ValueError, match="use cluster"), testing.node(gateway=True):
        pass


@pytest.mark.slow
def test_the_ports_of_a_cluster_are_reserved_only_while_it_runs() -> None:
    before = {*ports._given_ports}
    with testing.node() as running:
        assert ports._given_ports - before == {running.port}
    assert ports._given_ports == before
