"""`redraft cluster create`: bootstrap a cluster from nodes started with `--await-cluster`.

The command is idempotent: if it was interrupted or its outcome is unknown, run it again with the same arguments.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import combinations

import msgspec

from redraft.cli.common.client import (
    PROBE_TIMEOUT_SECONDS,
    Credentials,
    MismatchError,
    NodeAddresses,
    NodeClient,
    RefusedError,
    Tls,
    add_access_options,
    connect_any,
    credentials_of,
    maps,
    pairs,
    tls_of,
)
from redraft.cli.common.health_check import NO_LEADER, check_cluster
from redraft.cli.common.parser import Parser
from redraft.cli.common.progress import ProgressLine
from redraft.cluster.agreement import accept_each_other
from redraft.cluster.invitation import MAX_REPLICAS, SHARED_PORT
from redraft.cluster.reports import NodeReport
from redraft.common.addresses import is_loopback, split_address
from redraft.common.plural import counted
from redraft.error_codes import LEVEL_TOO_LOW
from redraft.errors import EXIT_REFUSED, EXIT_UNKNOWN_OUTCOME, EXIT_UNREACHABLE, UserError
from redraft.ids import MAX_SHARDS
from redraft.node.base.credentials import Cluster
from redraft.node.transport.key_mismatch import missing_password, missing_secret, wrong_secret

DEFAULT_REPLICAS = 3
BOOTSTRAP_SECONDS = 60.0
DEFAULT_REPLICAS_SECONDS = 5.0
"""How long to wait for a new cluster to adopt its nodes' `replicas`. Until then it reports `all`, as it may later."""
STARTING_SECONDS = 30.0
"""How long to wait for a node to listen, since scripts run this command right after starting the nodes. Six nodes on
two busy cores can take more than ten seconds."""
KEY_CHECK_SECONDS = 3.0
"""How long a cluster may lack a leader before its nodes' peer keys are compared, and the interval between checks."""


def build_parser() -> Parser:
    """The argument parser of `redraft cluster`."""
    parser = Parser(
        prog="redraft cluster",
        description="Bootstrap a cluster from nodes started with --await-cluster.",
        examples=("redraft cluster create db1:6379 db2:6379 db3:6379",),
    )
    parser.add_argument("what", choices=["create"])
    parser.add_argument(
        "addresses",
        nargs="+",
        action=NodeAddresses,
        metavar="HOST:PORT",
        help="the addresses at which the nodes reach each other",
    )
    parser.add_argument("--shards", type=int, default=1, help="the number of shards (default: 1)")
    parser.add_argument(
        "--replicas", type=int,
        help=(
            f"replicas per shard (default: {DEFAULT_REPLICAS} with several shards; a single shard is on every node, or "
            "with --recommended nodes on as many as their replicas option says); with a single shard, this flag cannot "
            "be less than the number of nodes"
        ),
    )  # fmt: skip
    add_access_options(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    return parser


def run(words: list[str]) -> int:
    """Run `redraft cluster` and return the exit status. Raises UserError."""
    parser = build_parser()
    options = parser.parse_args(words)
    replicas = DEFAULT_REPLICAS if options.replicas is None else options.replicas
    if not 1 <= options.shards <= MAX_SHARDS or not 1 <= replicas <= MAX_REPLICAS:
        parser.error(f"a cluster has 1 to {MAX_SHARDS} shards, each on 1 to {MAX_REPLICAS} nodes")
    addresses = options.addresses.split(",")
    _check(parser, addresses)
    if options.replicas and options.shards == 1 and replicas < len(addresses):
        parser.error(f"--replicas {replicas} needs --shards 2 or more; or use redraft config set replicas afterwards")
    if options.replicas and replicas > len(addresses):
        print(
            f"redraft: warning: shards have {len(addresses)} of {replicas} replicas until nodes join", file=sys.stderr
        )
    tls, placed = tls_of(parser, options), min(replicas, len(addresses))
    credentials = create(addresses, options.shards, replicas, credentials_of(options), tls)
    if options.shards == 1 and (options.replicas or options.json):
        with NodeClient(addresses[0], credentials, tls) as node:
            placed = _replicas_of_one_shard(node, options.replicas, len(addresses))
    if options.json:
        print(json.dumps({"nodes": addresses, "shards": options.shards, "replicas": placed}))
    else:
        nodes = counted(len(addresses), "node", grouped=False)
        parts = "one shard" if options.shards == 1 else f"{options.shards} shards"
        print(f"created a cluster of {nodes} and {parts}; try: {_shards_command(addresses[0], options)}")
    return 0


def _shards_command(address: str, options: argparse.Namespace) -> str:
    """A shell command that connects as this one did. It leaves out the password, for which it prompts."""
    words = ["redraft", "shards", "-a", address, *(["--tls"] if options.tls else [])]
    for name in ("cacert", "cert", "key", "user"):
        if value := getattr(options, name):
            words += f"--{name}", value
    return shlex.join(words)


def _check(parser: Parser, addresses: list[str]) -> None:
    """Raise a usage error for addresses with which bootstrap would never complete."""
    hosts = [split_address(address)[0] for address in addresses]
    loopback = [address for address, host in zip(addresses, hosts, strict=True) if is_loopback(host)]
    if loopback and len(loopback) < len(addresses):
        parser.error(f"{loopback[0]} is a loopback address; use an address that the other nodes can reach")
    endpoints: set[object] = set()
    for address, host in zip(addresses, hosts, strict=True):
        try:
            known = socket.getaddrinfo(host, split_address(address)[1], type=socket.SOCK_STREAM)
        except OSError, UnicodeError:
            continue  # the attempt to connect reports it
        found = {endpoint for *_, endpoint in known}
        if found & endpoints:
            parser.error("a node is named twice")
        endpoints |= found


def create(
    addresses: list[str], shards: int, replicas: int, credentials: Credentials | str, tls: Tls | None
) -> Credentials | str:
    """Bootstrap the cluster and wait until the metadata group and every shard have a leader. Returns the credentials,
    which may have been prompted for. Raises UserError."""
    members = ",".join(f"{number}={address}" for number, address in enumerate(addresses, 1))
    nodes: list[NodeClient] = []
    try:
        for address in addresses:  # check all nodes before bootstrapping any
            try:
                nodes.append(_wait_for_node(address, credentials, tls))
            except RefusedError as error:
                advice = f"; {addresses[0]} accepts this login, so give all nodes the same requirepass" if nodes else ""
                raise UserError(f"{error} ({address}){advice}", exit_code=error.exit_code) from error
            credentials = nodes[-1].credentials
            _refuse_shared_port(nodes[-1], address)
        for number, (node, address) in enumerate(zip(nodes, addresses, strict=True), 1):
            try:
                node("REDRAFT", "FOUND", str(number), members, str(shards), str(replicas))
            except RefusedError as error:
                raise UserError(f"{error} ({address})", exit_code=EXIT_REFUSED) from error
    finally:
        for node in nodes:
            node.close()
    _wait_for_leaders(addresses, credentials, tls)
    return credentials


def _replicas_of_one_shard(node: NodeClient, requested: int | None, nodes: int) -> int:
    """A single shard is on every node, unless the nodes have the recommended settings. Raises UserError."""
    try:
        is_recommended = node("CONFIG", "GET", "recommended")[1:] == [b"yes"]
    except RefusedError:  # CONFIG is renamed or not permitted
        is_recommended = False
    if not is_recommended:
        return nodes
    if requested:
        _set_replicas(node, requested)
        return min(nodes, requested)
    deadline = time.monotonic() + DEFAULT_REPLICAS_SECONDS
    while (shown := node("CONFIG", "GET", "replicas")[1]) == b"all" and time.monotonic() < deadline:
        time.sleep(0.2)
    return nodes if shown == b"all" else min(nodes, int(shown))


def _set_replicas(node: NodeClient, replicas: int) -> None:
    deadline = time.monotonic() + BOOTSTRAP_SECONDS
    while True:
        try:
            node("REDRAFT", "CONFIGURE", "replicas", str(replicas))
            return
        except RefusedError as error:  # a new cluster raises its feature level shortly after its first election
            if not LEVEL_TOO_LOW.matches(error) or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


def _refuse_shared_port(node: NodeClient, address: str) -> None:
    """Raise UserError if several processes share the address. FOUND without arguments changes nothing."""
    try:
        node("REDRAFT", "FOUND")
    except RefusedError as error:
        if SHARED_PORT in str(error).split():
            raise UserError(f"{error} ({address})", exit_code=EXIT_REFUSED) from error


def _wait_for_node(address: str, credentials: Credentials | str, tls: Tls | None) -> NodeClient:
    deadline = time.monotonic() + STARTING_SECONDS
    line = ProgressLine()
    while True:
        try:
            return connect_any(address, credentials, tls)
        except UserError as error:
            if error.exit_code != EXIT_UNREACHABLE or isinstance(error, MismatchError) or time.monotonic() > deadline:
                raise
            line.say(f"redraft: {error}; waiting up to {STARTING_SECONDS:.0f} s for it to start")
        time.sleep(0.2)


def _wait_for_leaders(addresses: list[str], credentials: Credentials | str, tls: Tls | None) -> None:
    def connect(member: str) -> NodeClient:
        return NodeClient(member, credentials, tls, PROBE_TIMEOUT_SECONDS)

    deadline = time.monotonic() + BOOTSTRAP_SECONDS
    next_key_check = time.monotonic() + KEY_CHECK_SECONDS
    while True:
        try:
            with connect(addresses[0]) as node:
                knows_leaders = all(shard["leader-id"] for shard in maps(node("REDRAFT", "SHARDS")))
                if knows_leaders and check_cluster(node, connect).state != NO_LEADER:
                    return
        except UserError as error:
            problem = str(error)
        else:
            problem = "not every Raft group has a leader yet"
        if time.monotonic() > next_key_check:
            if mismatch := _find_key_mismatch(addresses, connect, Credentials.of(credentials).password):
                raise UserError(
                    f"{mismatch}. Bootstrap will complete once the nodes agree", exit_code=EXIT_UNKNOWN_OUTCOME
                )
            next_key_check = time.monotonic() + KEY_CHECK_SECONDS
        if time.monotonic() > deadline:
            raise UserError(
                f"{problem}; bootstrap will complete once all nodes can reach each other",
                exit_code=EXIT_UNKNOWN_OUTCOME,
            )
        time.sleep(0.2)


def _find_key_mismatch(addresses: list[str], connect: Callable[[str], NodeClient], password: str) -> str:
    """Why two of the nodes reject each other's peer key; empty if those that report their keys agree."""
    key_ids: dict[str, tuple[str, ...]] = {}
    cluster_id = ""
    for address in addresses:
        with suppress(UserError), connect(address) as node:
            cluster_id = pairs(node("REDRAFT", "STATUS"))["cluster-id"]
            key_ids[address] = msgspec.json.decode(node("REDRAFT", "REPORT"), type=NodeReport).key_ids
    for first, second in combinations(filter(key_ids.get, key_ids), 2):
        if not accept_each_other(key_ids[first], key_ids[second]):
            return _explain_keys({first: key_ids[first][0], second: key_ids[second][0]}, cluster_id, password)
    return ""


def _explain_keys(key_ids: dict[str, str], cluster_id: str, password: str) -> str:
    """Describe two nodes that sign with different keys, given by address. Two ids can be recognized: that of no key,
    and that of this command's password, which a node uses only if it has no `cluster-secret`."""
    no_key = Cluster(cluster_id, b"").key_ids()[0]
    password_key = Cluster(cluster_id, b"", os.fsencode(password)).key_ids()[0]
    strength = {password_key: 1, no_key: 0}
    weaker, stronger = sorted(key_ids, key=lambda address: strength.get(key_ids[address], 2))
    if key_ids[stronger] == password_key:
        return missing_password(having=stronger, lacking=weaker)
    if key_ids[weaker] in strength:
        return missing_secret(having=stronger, lacking=weaker)
    return wrong_secret(stronger, weaker)
