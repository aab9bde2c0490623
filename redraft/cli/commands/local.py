"""`redraft local --dir DIR`: run a development cluster on this machine.

The directory holds one subdirectory per node, and `local.json` with the ports and the cluster secret. Exit status: 0
all nodes ran until stopped; 1 a node exited early or did not shut down cleanly; 2 usage error. With `--restart`: 0 all
nodes run; 1 one could not start; 3 the cluster is not running; 5 one is still starting.
"""

from __future__ import annotations

import argparse
import os
import secrets
import shlex
import socket
import sys
from collections.abc import Callable, Collection
from contextlib import ExitStack
from pathlib import Path

import msgspec

from redraft.cli.common.argument_types import local_directory
from redraft.cli.common.parser import Parser
from redraft.common.addresses import LAST_PORT, is_loopback
from redraft.common.plural import counted
from redraft.config.file import quote
from redraft.config.options import BY_NAME
from redraft.config.settings import Settings
from redraft.errors import EXIT_FAILURE, EXIT_UNKNOWN_OUTCOME, EXIT_USAGE, StorageError, UserError
from redraft.server.net.listeners import check_ports
from redraft.server.processes.local_cluster import Child, LocalCluster
from redraft.server.processes.restart_socket import listen_for_restarts, request_restart
from redraft.server.processes.supervisor_lock import supervisor_lock
from redraft.server.startup.gateway import MEMBER_OPTIONS
from redraft.storage.directory import make_directory, read_identity, sync_directory, sync_file

FILE, PROCESSES_FILE = "local.json", "processes.json"
"""The files in which `redraft local` and `redraft server --processes` store their `Plan`."""
DIRECTORY_MODES = {
    FILE: "a local cluster; start it with redraft local",
    PROCESSES_FILE: "a multi-process server; start it with --processes",
}
PER_NODE_OPTIONS = (
    "port", "tls-port", "dir", "unixsocket", "node-id", "initial-cluster", "bootstrap", "await-cluster", "join",
    "rejoin", "announce-address", "processes",
)  # fmt: skip
"""Options that differ from node to node: `redraft local` sets them, so the user may not."""
FIRST_PORT, GATEWAY_PORT, PAGE_PORT = 7001, 6379, 8080
NO_PAGE = -1
"""The value of `http-port` that disables it."""
MAX_NODES = 99


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    """The persistent configuration of a local cluster."""

    ports: list[int]
    """The ports of node 1, node 2 and so on."""
    secret: str
    """The nodes' cluster-secret; empty if they join a cluster, which has its own."""
    gateway: int | None = None
    """The gateway's port, if there is one."""


def build_parser() -> Parser:
    """The argument parser of `redraft local`."""
    parser = Parser(
        prog="redraft local",
        description="Run a cluster on this machine. Reuse the directory to restart the same cluster.",
        epilog="Options after -- are passed to every node.",
        examples=(
            "redraft local --dir demo --gateway --recommended",
            "redraft local --dir demo --restart  # in another terminal, after killing a node",
            "redraft local --dir /tmp/cluster -- --appendfsync everysec",
        ),
    )
    parser.add_argument("--dir", required=True, type=local_directory, help="the parent of the nodes' data directories")
    parser.add_argument("--nodes", type=int, help="the number of nodes (default: as in the previous run, or 3)")
    parser.add_argument(
        "--port", type=int,
        help=(
            "the first of the nodes' consecutive ports; 0 picks free ports (default: as in the previous run, or "
            f"{FIRST_PORT})"
        ),
    )  # fmt: skip
    gateway = parser.add_mutually_exclusive_group()
    gateway.add_argument(
        "--gateway", type=int, nargs="?", const=GATEWAY_PORT, metavar="PORT",
        help=f"also run a gateway, which hides failovers from clients; 0 picks a free port (default: {GATEWAY_PORT})",
    )  # fmt: skip
    gateway.add_argument("--no-gateway", action="store_true", help="drop the gateway, which a restart otherwise keeps")
    parser.add_argument("--recommended", action="store_true", help="give the cluster the recommended settings")
    parser.add_argument(
        "--http-port", type=int, metavar="PORT",
        help=(
            f"the port of the web page, at the gateway or else at node 1; 0 picks a free port, and {NO_PAGE} turns the "
            f"page off (default: {PAGE_PORT}, or a free port if that is taken; off if the options after -- have "
            "--http-port, or --bind with an address that is not loopback)"
        ),
    )  # fmt: skip
    parser.add_argument(
        "--restart",
        action="store_true",
        help="start the stopped nodes of the cluster that is running in --dir, and exit",
    )
    # Earlier releases accepted these abbreviations, which the two flags above would make ambiguous.
    parser.add_argument("--r", "--re", dest="recommended", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--h", action="help", help=argparse.SUPPRESS)
    parser.add_argument("options", nargs="*", metavar="-- OPTION", help="options of `redraft server` for every node")
    return parser


def run(arguments: list[str]) -> int:
    """Run the nodes until stopped, and return the exit status. Raises UserError, StorageError."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    path = Path(options.dir)
    if options.restart:
        if options != parser.parse_args([f"--dir={options.dir}", "--restart"]):
            parser.error("--restart takes only --dir; the nodes keep their options")
        return _restart(path)
    options.options += ["--recommended", "yes"] if options.recommended else []
    settings = _settings(options.options)
    if options.gateway and not 0 < options.gateway <= LAST_PORT:
        parser.error(f"--gateway needs a port from 0 to {LAST_PORT}")
    if options.http_port is not None and not NO_PAGE <= options.http_port <= LAST_PORT:
        parser.error(f"--http-port needs a port from 0 to {LAST_PORT}, or {NO_PAGE}")
    if options.http_port is not None and BY_NAME["http-port"] in settings.own:
        parser.error("give --http-port either before -- for one page, or after it for a port on every node")

    def check(ports: list[int]) -> None:
        if options.gateway in ports:
            parser.error(f"port {options.gateway} belongs to a node; give --gateway another")
        needed = [*ports, options.gateway] if options.gateway else ports
        if options.http_port in needed:
            parser.error(f"port {options.http_port} belongs to a node or the gateway; give --http-port another")
        check_ports(settings, [*needed, options.http_port] if (options.http_port or 0) > 0 else needed)

    check_directory_mode(path, FILE)
    with ExitStack() as stack:
        try:
            make_directory(path)
            _check_complete(path, options.nodes)
            lock = stack.enter_context(supervisor_lock(path))
            if options.gateway is None and not options.no_gateway and (known := _read(path / FILE)):
                options.gateway = known.gateway
            # Another process that listens on one of the ports would be mistaken for our node.
            plan = make_plan(path / FILE, options.nodes, options.port, check, gateway=options.gateway)
        except OSError as error:
            raise StorageError(f"the directory {path} cannot be used: {error.strerror or error}") from error
        secret = settings.cluster_secret or plan.secret.encode()
        children = member_children(path, plan, settings, options.options)
        if plan.gateway:
            children.append(gateway_child(plan.gateway, children, settings, secret))
        if (page_port := _page_port(options.http_port, settings, plan, stack)) > 0:
            position = -1 if plan.gateway and BY_NAME["http-port"] not in settings.own else 0
            children[position] = _with_page(children[position], page_port, settings)
        command = shlex.join(["redraft", "local", "--dir", str(path.absolute()), "--restart"])
        restarts = stack.enter_context(listen_for_restarts(path, command))
        return LocalCluster(children, lock, settings.requirepass, secret=secret, restarts=restarts).run()


def _restart(path: Path) -> int:
    """Run `redraft local --restart` and return the exit status. Raises UserError."""
    report = request_restart(path)
    for name, pid in report.running.items():
        print(f"{name} is running again, as process {pid}")
    for name in report.starting:
        print(f"redraft: {name} is still starting; see the output of redraft local", file=sys.stderr)
    for name, reason in report.failed.items():
        print(f"redraft: {name} could not start: {reason.removeprefix('redraft: ')}", file=sys.stderr)
    if not (report.running or report.starting or report.failed):
        print("all nodes are running; nothing to restart")
    return EXIT_FAILURE if report.failed else EXIT_UNKNOWN_OUTCOME if report.starting else 0


def _page_port(requested: int | None, settings: Settings, plan: Plan, stack: ExitStack) -> int:
    """The port of the web page to tell the user of; not positive if there is none, or if the nodes pick their own."""
    if BY_NAME["http-port"] in settings.own:
        return settings.http_port
    sentinel_ports = [_nth_port(settings.sentinel_port, number) for number in range(1, len(plan.ports) + 1)]
    taken = {*plan.ports, *sentinel_ports, plan.gateway or 0}
    if requested is None:
        if not all(is_loopback(address.removeprefix("-")) for address in settings.bind):
            return NO_PAGE
        if PAGE_PORT not in taken and _claim(PAGE_PORT, settings, stack):
            return PAGE_PORT
    return requested or _free_port_except(taken)


def _claim(port: int, settings: Settings, stack: ExitStack) -> bool:
    """Whether a port is free; if so, other local clusters leave it alone until `stack` closes.

    The child binds it only seconds later, and not while it is down. So supervisors also hold a name in the abstract
    socket namespace, which has the same scope as a port and ends with the process.
    """
    try:
        stack.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0redraft-local-port-{port}")
        check_ports(settings, [port])
    except OSError, UserError:
        return False
    return True


def _with_page(child: Child, port: int, settings: Settings) -> Child:
    """The child, serving the web page. Of two `--http-port` options, the later applies."""
    url = f"{'https' if settings.http_tls else 'http'}://127.0.0.1:{port}/"
    return child._replace(arguments=(*child.arguments, "--http-port", str(port)), page_url=url)


def member_children(path: Path, plan: Plan, settings: Settings, words: list[str]) -> list[Child]:
    """The nodes to run. `words` are the options that all of them get."""
    members = ",".join(f"{number}=127.0.0.1:{port}" for number, port in enumerate(plan.ports, 1))
    return [
        Child(
            f"n{number}",
            f"127.0.0.1:{port}",
            ("--port", str(port), "--dir", str(path / f"n{number}"), "--node-id", str(number),
             "--initial-cluster", members, *words, "--http-port", str(_nth_port(settings.http_port, number)),
             "--sentinel-port", str(_nth_port(settings.sentinel_port, number))),
            f"cluster-secret {plan.secret}\n",
        )
        for number, port in enumerate(plan.ports, 1)
    ]  # fmt: skip


def gateway_child(port: int, nodes: list[Child], settings: Settings, secret: bytes) -> Child:
    """A gateway of the nodes, with those of their options that apply to it."""
    omitted = {*PER_NODE_OPTIONS, *MEMBER_OPTIONS, "http-port", "aclfile"}
    text = settings.overrides([each for each in settings.own if each.name not in omitted])
    arguments = "--port", str(port), "--gateway", ",".join(each.address for each in nodes)
    text += f"cluster-secret {quote(os.fsdecode(secret))}\n"
    shared = {name: value for name, value in settings.declared.items() if name not in omitted}
    return Child("gw", f"127.0.0.1:{port}", arguments, text, is_gateway=True, shared_settings=shared)


def _settings(words: list[str]) -> Settings:
    """Parse the options that all nodes get. Raises UserError, also for an option in `PER_NODE_OPTIONS`."""
    if words and not words[0].startswith("--"):
        raise UserError("only server options may follow --, not a config file", exit_code=EXIT_USAGE)
    for name in (word.partition("=")[0].removeprefix("--").lower() for word in words if word.startswith("--")):
        if name in PER_NODE_OPTIONS:
            raise UserError(f"{name} is set per node; remove it from the options after --", exit_code=EXIT_USAGE)
    return Settings.from_command_line(words)


def _check_complete(path: Path, nodes: int | None) -> None:
    """Raise UserError if the plan was lost, and a new one might leave out existing nodes."""
    if nodes is None and not (path / FILE).exists() and any(path.glob("n*/node.json")):
        raise UserError(f"{path} has node directories but no {FILE}; give its size with --nodes")


def _nth_port(first: int, number: int) -> int:
    """An optional port of node `number`: ports count up from the first node's."""
    return first + (number - 1 if first > 0 else 0)


def check_directory_mode(path: Path, file: str = "") -> None:
    """Raise UserError if the directory was created in another mode, so that the nodes would not find its data. `file`
    identifies the current mode: `FILE`, `PROCESSES_FILE`, or empty for a single node."""
    for other, mode in DIRECTORY_MODES.items():
        if other != file and os.path.exists(path / other):  # Path.exists may raise PermissionError
            raise UserError(f"{path} belongs to {mode}")
    if file and read_identity(path) is not None:
        raise UserError(f"{path} belongs to a single node; start that node alone, or use another directory")


def make_plan(
    path: Path,
    nodes: int | None,
    port: int | None,
    check: Callable[[list[int]], None],
    *,
    has_secret: bool = True,
    gateway: int | None = None,
) -> Plan:
    """Choose the nodes' ports, pass them to `check`, which may refuse them, and durably write the plan to `path`. A new
    plan gets a random secret if `has_secret`. A port of 0 picks a free one. Raises UserError, StorageError, OSError."""
    known = _read(path)
    count = nodes if nodes is not None else len(known.ports) if known is not None else 3
    if not 1 <= count <= MAX_NODES:
        raise UserError(f"--nodes must be from 1 to {MAX_NODES}", exit_code=EXIT_USAGE)
    if known is not None and len(known.ports) != count:
        raise UserError(
            f"{path.parent} has a cluster of {counted(len(known.ports), 'node', grouped=False)}, not {count}",
            exit_code=EXIT_USAGE,
        )
    if port is None:
        ports = known.ports if known is not None else _consecutive_ports(FIRST_PORT, count)
    else:
        ports = _free_ports(count) if port == 0 else _consecutive_ports(port, count)
    check(ports)
    if gateway == 0:
        gateway = _free_port_except(ports)
    plan = Plan(ports, known.secret if known is not None else secrets.token_hex(20) if has_secret else "", gateway)
    temporary = path.with_suffix(".new")
    temporary.unlink(missing_ok=True)
    with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(msgspec.json.encode(plan) + b"\n")
    sync_file(temporary)
    temporary.replace(path)
    sync_directory(path.parent)
    return plan


def _read(path: Path) -> Plan | None:
    if not path.exists():
        return None
    try:
        plan = msgspec.json.decode(path.read_bytes(), type=Plan)
    except msgspec.MsgspecError as error:
        raise StorageError(f"{path} is corrupt: {error}") from error
    if not plan.ports:
        raise StorageError(f"{path} is corrupt: it names no ports")
    return plan


def _consecutive_ports(first: int, count: int) -> list[int]:
    if not 1 <= first <= 65536 - count:
        raise UserError(f"{count} ports starting at {first} do not fit in the range 1-65535", exit_code=EXIT_USAGE)
    return list(range(first, first + count))


def _free_port_except(taken: Collection[int]) -> int:
    """A port that is free now, and not one of those that children will bind."""
    return min({*_free_ports(len(taken) + 1)} - {*taken})


def _free_ports(count: int) -> list[int]:
    """Ports that are free now."""
    with ExitStack() as stack:
        found = []
        for _ in range(count):
            sock = stack.enter_context(socket.socket())
            sock.bind(("127.0.0.1", 0))
            found.append(int(sock.getsockname()[1]))
    return found
