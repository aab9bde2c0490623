"""`redraft server --processes N`: run several nodes of one cluster on a machine, typically one per core.

Each node has a subdirectory of `dir` and a private port, and all share the client port. The parent process starts,
restarts and gracefully stops them, relays their output, and keeps their configuration in sync
(`server.processes.control_server`).

A cluster can span machines: `initial-cluster` lists each machine with its shared port, and `join` names any node. Node
ids are assigned round robin, so that a shard's initial replicas are on different machines: with two machines of two
processes each, the first runs nodes 1 and 3. Processes that joined a cluster read their ids from their directories.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Collection
from contextlib import ExitStack
from pathlib import Path

from redraft.cli.commands.local import PROCESSES_FILE, Plan, check_directory_mode, make_plan
from redraft.common.addresses import LAST_PORT, join_address, split_address
from redraft.config.file import quote
from redraft.config.options import MAX_PROCESSES, OPTIONS
from redraft.config.settings import Settings
from redraft.errors import EXIT_USAGE, StorageError, UserError
from redraft.ids import NodeId
from redraft.server.net.certificates import Certificates
from redraft.server.net.listeners import borrowed_ports, check_ports, check_sentinel_port
from redraft.server.processes.control_server import ControlServer
from redraft.server.processes.local_cluster import Child, LocalCluster
from redraft.server.processes.supervisor_lock import supervisor_lock
from redraft.server.startup.identity import (
    are_on_one_host,
    check_may_bootstrap,
    initial_member_id,
    parse_initial_members,
)
from redraft.server.startup.member_probe import probe_for_members
from redraft.server.system.cgroups import usable_cpus
from redraft.storage.directory import make_directory, read_identity

ANY_HOST = {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::*": "::1", "::": "::1"}
"""The loopback address for each wildcard that `bind` accepts."""


def check(settings: Settings) -> None:
    """Refuse options that do not work with several processes. Raises UserError, StorageError."""
    port = _port(settings)
    machines = parse_initial_members(settings)
    if machines and not settings.processes:
        raise UserError(
            "initial-cluster needs the same process count on all machines; set processes to a number, not auto",
            exit_code=EXIT_USAGE,
        )
    if max(port + 1, settings.http_port) + settings.processes - 1 > LAST_PORT:
        raise UserError(f"the ports of {settings.processes} processes would exceed {LAST_PORT}", exit_code=EXIT_USAGE)
    check_directory_mode(Path(settings.dir), PROCESSES_FILE)
    _machine(settings, port, machines)


def run(settings: Settings) -> int:
    """Run the nodes of a configuration that passed `check`; return the exit status. Raises UserError, StorageError."""
    port = _port(settings)
    machines = parse_initial_members(settings)
    context = Certificates(settings).peer
    path = Path(settings.dir)
    file = path / PROCESSES_FILE

    def probe(ports: list[int]) -> None:
        check_ports(settings, [port, *ports])
        check_sentinel_port(settings)
        if not _joins_cluster(settings) and are_on_one_host(machines):
            _probe_for_members(settings, ports, _members(machines, len(ports)))

    with ExitStack() as stack:
        try:
            make_directory(path)
            lock = stack.enter_context(supervisor_lock(path))
            cores = min(usable_cpus(), MAX_PROCESSES)
            count = settings.processes or (None if file.exists() else cores)
            plan = make_plan(file, count, port + 1, probe, has_secret=not _joins_cluster(settings))
        except OSError as error:
            raise StorageError(f"the directory {path} cannot be used: {error.strerror or error}") from error
        host = _bound_host(settings)
        local_host = ANY_HOST.get(host, host)
        children = _children(settings, plan, port, local_host, machines)
        secret = _generated_secret(settings, plan).encode()
        return LocalCluster(
            children,
            lock,
            settings.requirepass,
            join_address(local_host, port),
            context,
            ControlServer(settings),
            secret,
        ).run()


def _probe_for_members(settings: Settings, ports: list[int], initial_members: Collection[int]) -> None:
    """Before bootstrapping from empty directories, listen on the ports for members of an existing cluster, as a single
    node does (`server.startup.member_probe`). Raises UserError, StorageError."""
    if any(read_identity(Path(settings.dir) / f"p{number}") for number in range(1, len(ports) + 1)):
        return
    if not settings.initial_cluster:
        check_may_bootstrap(settings)
    with borrowed_ports(settings, ports) as listeners:
        for listener in probe_for_members(listeners, 0, initial_members, Certificates(settings)):
            for sock, _ in listener.early:
                sock.close()


def _port(settings: Settings) -> int:
    """The port that all processes share: `port` or `tls-port`. Raises UserError."""
    if bool(settings.port) == bool(settings.tls_port):
        raise UserError("processes share one port; set port or tls-port, and the other to 0", exit_code=EXIT_USAGE)
    if settings.tls_port and not settings.tls_cluster:
        raise UserError(
            "processes reach each other by the tls-port as well: set tls-cluster to yes", exit_code=EXIT_USAGE
        )
    return settings.port or settings.tls_port


def _machine(settings: Settings, port: int, machines: dict[NodeId, str]) -> tuple[NodeId, str]:
    """This machine's number and the announced address of its shared port. Raises UserError."""
    here = settings.announce_address or join_address(_bound_host(settings), port)
    machine = initial_member_id(settings, machines, here) if machines else NodeId(1)
    here = machines.get(machine, here)
    if split_address(here)[0] in ANY_HOST:
        raise UserError("other nodes cannot connect to a wildcard address; set --announce-address")
    return machine, here


def _children(settings: Settings, plan: Plan, port: int, local_host: str, machines: dict[NodeId, str]) -> list[Child]:
    """The child processes to run on this machine. Raises UserError."""
    count = len(plan.ports)
    machine, here = _machine(settings, port, machines)
    common = settings.text(inherits=True)
    common += settings.overrides(each for each in OPTIONS if each.ignored_reason or each.hidden)
    common += settings.user_sources.directive(parent_run=secrets.token_hex(8))
    max_machine = max(machines, default=machine)
    members = _members(machines or {machine: here}, count)
    shared: dict[str, object] = {
        "shared-port": port, "processes": 1, "zone": settings.zone or socket.gethostname(), "bootstrap": "no",
        "node-id": 0, "aclfile": "",  # Its lines are in the common text, and requirepass may change.
        "shared-port-nodes": " ".join(_process_address(here, number) for number in range(1, count + 1)),
    }  # fmt: skip
    if not _joins_cluster(settings):
        if joined := _joined(
            Path(settings.dir), [(number - 1) * max_machine + machine for number in range(1, count + 1)]
        ):
            members = {node: _process_address(here, number) for number, node in enumerate(joined, 1)}
        else:
            shared["initial-shards"] = max(settings.initial_shards, len(members))
        shared["initial-cluster"] = ",".join(f"{node}={address}" for node, address in members.items())
    if secret := _generated_secret(settings, plan):
        shared["cluster-secret"] = secret
    children = []
    for number, own_port in enumerate(plan.ports, 1):
        own = {
            **shared, "tls-port" if settings.tls_port else "port": own_port, "dir": Path(settings.dir) / f"p{number}",
            "announce-address": _process_address(here, number),
            "logfile": f"{settings.logfile}.p{number}" if settings.logfile else "",
            "unixsocket": settings.unixsocket if number == 1 else "",
            "http-port": settings.http_port + (number - 1 if settings.http_port > 0 else 0),
        }  # fmt: skip
        lines = "".join(f"{name} {quote(str(value))}\n" for name, value in own.items())
        children.append(Child(f"p{number}", join_address(local_host, own_port), (), common + lines))
    return children


def _generated_secret(settings: Settings, plan: Plan) -> str:
    """The secret of processes that form a cluster of their own without a configured key; otherwise empty."""
    return "" if _joins_cluster(settings) or settings.initial_cluster or settings.peer_key else plan.secret


def _members(machines: dict[NodeId, str], count: int) -> dict[int, str]:
    """The address of each initial member, given `count` processes per machine."""
    return {
        (number - 1) * max(machines) + each: _process_address(address, number)
        for each, address in sorted(machines.items())
        for number in range(1, count + 1)
    }


def _joins_cluster(settings: Settings) -> bool:
    """Whether new nodes learn their cluster from others, by `join` or `await-cluster`."""
    return bool(settings.join or settings.await_cluster)


def _joined(path: Path, initial_members: list[int]) -> list[int]:
    """The nodes' ids in the order of the processes; empty if the nodes are new or are these `initial_members`. Raises
    UserError, StorageError."""
    found = [read_identity(path / f"p{number}") for number in range(1, len(initial_members) + 1)]
    settled = [each if each is not None and not each.founding else None for each in found]
    if all(
        each is None or (each.node_id == initial_member_id and initial_member_id in each.first_voters)
        for each, initial_member_id in zip(settled, initial_members, strict=True)
    ):
        return []
    if None in settled:
        raise UserError(
            f"{path / f'p{settled.index(None) + 1}'} has no data, but the other processes belong to a "
            "cluster; use --join HOST:PORT with a member's address"
        )
    return [each.node_id for each in settled if each is not None]


def _bound_host(settings: Settings) -> str:
    return settings.bind[0].lstrip("-") if settings.bind else "127.0.0.1"


def _process_address(address: str, number: int) -> str:
    """The address of process `number`: the shared address with `number` added to its port."""
    host, port = split_address(address)
    return join_address(host, port + number)
