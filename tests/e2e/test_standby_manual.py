"""The commands of docs/reference/standby.md, and the other tools at a standby, on real processes."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest
import redis

from redraft import testing
from redraft.testing import wait_until
from support.certificates import Authority
from support.command_line import redraft, redraft_json
from support.processes import Server, free_port
from support.real_cluster import RealCluster, insist

pytestmark = pytest.mark.slow

PAGE = (Path(__file__).parents[2] / "docs" / "reference" / "standby.md").read_text()


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="redis-cli is not installed")
def test_the_commands_of_the_page_work(tmp_path, stack):
    authority, page = Authority(tmp_path), re.sub(r"\w+\.(crt|key|resp)", rf"{tmp_path}/\g<0>", PAGE)
    options = re.sub(r"(?m)^(?=\w)", "--", re.search(r"```text\n(.*?)```", page, re.DOTALL)[1]).split()
    west, east = (RealCluster(tmp_path / name, 2, authority) for name in ("west", "east"))

    def start(cluster):
        for node in cluster.ports:
            cluster.start(node, *options)
        cluster.wait_settled()

    for cluster in (west, east):
        stack.callback(cluster.stop)
        start(cluster)
        for node, port in cluster.ports.items():
            page = page.replace(f"{cluster.directory.name}{node}:6379", f"127.0.0.1:{port}")
    tls = re.search(r'TLS="(.*)"\n', page)
    blocks = re.findall(r"```sh\n(.*?)```", page.replace(tls[0], "").replace("$TLS", tls[1]), re.DOTALL)

    def run_block():
        printed = ""
        for line in blocks.pop(0).splitlines():
            program, *words = shlex.split(line)
            status, output = redraft(*words) if program == "redraft" else subprocess.getstatusoutput(line)
            assert status == 0, output
            printed += output
        return printed

    def write(primary, other):
        with pytest.raises(redis.ReadOnlyError):
            insist(other.client(2), "INCR", "n")
        count = insist(primary.client(2), "INCR", "n")
        wait_until(lambda: insist(other.client(2), "GET", "n") == b"%d" % count)
        return count

    assert "read-only standby of rediss://" in run_block()
    assert write(west, east) == 1
    run_block()
    assert write(east, west) == 2
    run_block()
    assert write(west, east) == 3
    east.stop()
    insist(west.client(1), "SET", "late", "write")
    west.stop()
    start(east)
    assert "NOT fenced" in run_block()
    start(west)
    assert "lacks 1 write," in run_block()
    assert (write(east, west), west.client(1).get("late")) == (4, None)
    run_block()
    assert (east.client(1).get("late"), blocks) == (b"write", [])


def test_tools_describe_a_standby_and_its_restored_copy_leaves_the_source_alone(tmp_path, stack):
    def start(name, *options):
        stack.callback((server := Server(tmp_path / name, *options)).kill)
        return server.wait_ready(), f"127.0.0.1:{server.port}"

    def page(port):
        with urlopen(f"http://127.0.0.1:{port}/") as response:
            return response.read().decode()

    west, source = start("west", "--http-port", str(free_port()))
    east = stack.enter_context(testing.cluster(1, gateway=True, initial_shards=2, http_port=(port := free_port())))
    west.client().set("k", "backed up")
    redraft_json("standby", "follow", source, "-a", (gateway := east.gateway.address))
    for words in (["health"], ["health", "--here"], ["status"]):
        assert f"read-only standby of {source} (following" in redraft(*words, "-a", gateway)[1]
    assert "followed by 1 standby" in redraft("health", "-a", source)[1]
    assert "bytes behind" in page(port)
    assert "<td>following</td>" in page(west.wait_http_port())
    assert "run it at the primary" in redraft("check", "perf", "-a", gateway)[1]

    redraft_json("backup", "--to", tmp_path / "backup", "-a", east.nodes[0].address)
    west.client().set("k", "later")
    assert "standby promote --force" in redraft("restore", "--from", tmp_path / "backup", "--dir", tmp_path / "copy")[1]
    shutil.copytree(tmp_path / "copy", tmp_path / "resumed")
    copy, address = start("copy")
    copy.wait_printed("neither follows nor accepts writes")
    assert "standby promote --force" in redraft("health", "-a", address)[1]
    assert not redraft_json("standby", "promote", "--force", "-a", address)["source-fenced"]
    assert (copy.client().getdel("k"), west.client().set("k", "last")) == (b"backed up", True)
    resumed, address = start("resumed")
    redraft_json("standby", "follow", source, "-a", address)
    assert resumed.client().get("k") == b"last"

    west.kill()
    wait_until(lambda: "cannot follow its source" in redraft("health", "-a", gateway)[1])
    assert [redraft("health", *words, "-a", gateway)[0] for words in ([], ["--here"])] == [1, 0]
