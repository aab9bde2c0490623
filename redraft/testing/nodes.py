"""Nodes and clusters on free ports of 127.0.0.1, configured like those of `redraft local`."""

from __future__ import annotations

import os
import secrets
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from redraft.cli.common.client import Credentials, NodeClient, maps, pairs
from redraft.config.settings import Settings
from redraft.errors import UserError
from redraft.levels import NEWEST
from redraft.testing.launcher import REDRAFT, LoggedProcess
from redraft.testing.polling import TIMEOUT_SECONDS, wait_until
from redraft.testing.ports import free_port, release_port

if TYPE_CHECKING:
    from redraft.server.processes.local_cluster import Child


class Node:
    """A member or a gateway. It keeps its port and its data across restarts."""

    host = "127.0.0.1"

    def __init__(self, name: str, port: int, arguments: Sequence[object], log: Path, credentials: Credentials) -> None:
        """Start the process without waiting for it. Applications use `node` or `cluster`."""
        self.name = name
        self.port = port
        self.address = f"{self.host}:{port}"
        login = f":{quote(os.fsencode(credentials.password), safe='')}@" if credentials.password else ""
        self.url = f"redis://{login}{self.address}"
        self.log = log
        self._credentials = credentials
        # The application's modules in the current directory must not shadow those that the server imports.
        self._launch = partial(LoggedProcess, [*REDRAFT, "server", *arguments], log, name, env={"PYTHONSAFEPATH": "1"})
        self._run = self._launch()

    def __repr__(self) -> str:
        return f"<redraft {self.name} at {self.address}>"

    @property
    def pid(self) -> int:
        """The id of the latest process."""
        return self._run.process.pid

    @property
    def is_running(self) -> bool:
        """Whether the process has not exited."""
        return self._run.is_running

    def kill(self) -> None:
        """Kill the node with SIGKILL, if it is running."""
        self._run.kill()

    def stop(self) -> None:
        """Shut the node down gracefully, if it is running. Raises ProcessError."""
        if self.is_running and self._run.stop():
            raise self._run.error("did not shut down cleanly")

    def restart(self) -> None:
        """Kill the node if it is running, start it, and wait until it accepts connections. Raises ProcessError."""
        self.kill()
        self._run = self._launch()
        self._wait_listening()

    def _wait_listening(self) -> None:
        self._run.wait_printed("Ready to accept connections", "did not start")

    def _ask(self, *words: str) -> Any:
        """Send a REDRAFT subcommand, logged in with the cluster's secret, since a test may change the users."""
        with NodeClient(self.address, self._credentials) as client:
            return client("REDRAFT", *words)

    def _leaders(self) -> dict[int, int | None]:
        return {shard["id"]: shard["leader-id"] for shard in maps(self._ask("SHARDS"))}


class Cluster:
    """The processes that `cluster` has started."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        """The members, in the order of their ids, which start at 1."""
        self.gateway: Node | None = None

    @property
    def url(self) -> str:
        """The URL of the gateway, or without one, of the first running member."""
        return (self.gateway or next(iter(self._running().values()), self.nodes[0])).url

    def leader(self, shard: int = 1, seconds: float = TIMEOUT_SECONDS) -> Node:
        """Wait until the running members agree that one of them leads `shard`, and return it. Raises TimeoutError, or
        ValueError if there is no such shard."""

        def agreed() -> Node | None:
            running = self._running()
            views = [each._leaders() for each in running.values()]
            if views and not any(shard in view for view in views):
                raise ValueError(f"the cluster has no shard {shard}")
            named = {view.get(shard) or 0 for view in views}
            return running.get(named.pop()) if len(named) == 1 else None

        failure = f"with {len(self._running())} of {len(self.nodes)} nodes running, shard {shard} has no leader"
        return wait_until(agreed, failure, seconds, ignoring=(UserError,))

    def wait_ready(self, seconds: float = TIMEOUT_SECONDS) -> None:
        """Wait until the running members reach each other, and they and the gateway know a running leader for every
        shard. `seconds` applies to each process. Raises ProcessError."""
        gateways = [self.gateway] if self.gateway is not None and self.gateway.is_running else []
        self._wait_ready([*self._running().values(), *gateways], seconds)

    def _wait_ready(self, nodes: list[Node], seconds: float = TIMEOUT_SECONDS) -> None:
        for each in nodes:  # first, since the others may be waiting for one that has failed
            each._wait_listening()
        for each in nodes:
            each._run.expect(partial(self._is_ready, each), "is not ready", seconds=seconds, ignoring=(UserError,))

    def _is_ready(self, node: Node) -> bool:
        running = self._running().keys()
        return running >= {*node._leaders().values()} and (
            node is self.gateway
            or (
                pairs(node._ask("STATUS"))["feature-level"] == NEWEST
                and running <= {member["id"] for member in maps(node._ask("VIEW")) if member["reachable"]}
            )
        )

    def _set_replicas(self, count: int) -> None:
        """The server's option alone would leave a single shard on all nodes."""
        first = self.nodes[0]
        for words in (("CONFIGURE", "replicas", str(count)), ("REBALANCE",)):
            first._run.expect(
                partial(_succeeds, first, words), f"did not apply replicas {count}", ignoring=(UserError,)
            )
        self._wait_ready(self.nodes)

    def _running(self) -> dict[int, Node]:
        return {number: each for number, each in enumerate(self.nodes, 1) if each.is_running}


def _succeeds(node: Node, words: Sequence[str]) -> bool:
    return node._ask(*words) is not None


@contextmanager
def cluster(
    size: int = 3, *, gateway: bool = False, directory: str | os.PathLike[str] | None = None, **options: object
) -> Iterator[Cluster]:
    """Run a new cluster of `size` members, and kill its processes on exit.

    `options` are those of `redraft server`, as in `initial_shards=4`. Data and logs are temporary, unless `directory`
    names a new or empty place for them. Raises ValueError for invalid arguments, and ProcessError.
    """
    from redraft.cli.commands import local  # slow to import, and the launcher's other users do not need it

    if not 1 <= size <= local.MAX_NODES:
        raise ValueError(f"size must be from 1 to {local.MAX_NODES}")
    words = _option_words(options, reserved=(*local.PER_NODE_OPTIONS, "bind", "logfile"))
    try:
        settings = Settings.from_command_line(words)
    except UserError as error:
        raise ValueError(str(error)) from None
    plan = local.Plan([free_port() for _ in range(size)], secrets.token_hex(20))
    secret = settings.cluster_secret or plan.secret.encode()
    credentials = Credentials(password=os.fsdecode(settings.requirepass), node_key=secret)
    with ExitStack() as stack:
        path = Path(directory or stack.enter_context(tempfile.TemporaryDirectory(prefix="redraft-"))).absolute()
        path.mkdir(parents=True, exist_ok=True)
        if any(path.iterdir()):
            raise ValueError(f"the directory {path} is not empty")

        def start(child: Child, port: int) -> Node:
            file = path / f"{child.name}.conf"
            file.touch(0o600)
            file.write_bytes(os.fsencode(child.configuration))
            arguments = [file, *child.arguments, "--bind", Node.host]
            stack.callback(release_port, port)
            started = Node(child.name, port, arguments, file.with_suffix(".log"), credentials)
            stack.callback(started.kill)
            return started

        members = local.member_children(path, plan, settings, words)
        running = Cluster(list(map(start, members, plan.ports)))
        running._wait_ready(running.nodes)
        if "--replicas" in words and settings.replicas and settings.initial_shards == 1:
            running._set_replicas(settings.replicas)
        if gateway:
            port = free_port()
            running.gateway = start(local.gateway_child(port, members, settings, secret), port)
            running._wait_ready([running.gateway])
        yield running


@contextmanager
def node(*, directory: str | os.PathLike[str] | None = None, **options: object) -> Iterator[Node]:
    """Run a single new node, and kill it on exit. Arguments and errors are those of `cluster`."""
    if options.pop("gateway", False) or "size" in options:
        raise ValueError("a single node has no gateway or size; use cluster(), as in cluster(1, gateway=True)")
    with cluster(1, gateway=False, directory=directory, **options) as running:
        yield running.nodes[0]


def _option_words(options: Mapping[str, object], reserved: Sequence[str]) -> list[str]:
    """Convert keyword arguments to a command line, without those that are None. Raises ValueError.

    >>> _option_words({"initial_shards": 4, "recommended": True, "user": ["app", "on"]}, ())
    ['--initial-shards', '4', '--recommended', 'yes', '--user', 'app', 'on']
    """
    words = []
    for keyword, value in options.items():
        if value is None:
            continue
        if (name := keyword.replace("_", "-").lower()) in reserved:
            raise ValueError(f"redraft.testing controls the option {name}; remove it")
        if isinstance(value, bool):
            value = "yes" if value else "no"
        words += [f"--{name}", *map(str, value if isinstance(value, list | tuple) else [value])]
    return words
