"""CONFIG: read and change settings at run time (Redis: config.c)."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator
from functools import partial
from types import NoneType
from typing import Any

from redraft.cluster.changes import Configure
from redraft.commands import errors
from redraft.commands.table import command, container
from redraft.config import sharing
from redraft.config.options import BY_NAME, FOR_CONFIG, Option
from redraft.config.scalar_types import Secret
from redraft.error_codes import LEVEL_TOO_LOW
from redraft.errors import CommandError
from redraft.features.admin.member_settings import belongs_to_members, read_settings
from redraft.features.feeds.feeds import Feeds
from redraft.features.monitoring.cluster_info.collector import ClusterInfo
from redraft.features.pubsub.notifications import Notifications
from redraft.features.users.editor import Edit
from redraft.features.users.service import UserService
from redraft.ids import NodeId
from redraft.levels import CLUSTER_SETTINGS
from redraft.node.base.shared_config import ConfigRequest, RewriteConfig, SetConfig
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.gather import CHANGE, NO_MEMBER_ANSWERS, acknowledge, async_node_operation, node_operation
from redraft.node.sessions.probes import READ_CONFIG
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.resp.reply import OK, Map
from redraft.sharding.placement.placement import Placement

log = logging.getLogger("redraft.node")

_REPLICAS = BY_NAME["replicas"]

_sub = partial(command, flags="admin noscript loading stale", group="server", traits="in_place")

container("CONFIG", -2, group="server", since="2.0.0", summary="Read and change settings at run time")


@_sub(
    "CONFIG GET", -3, since="2.0.0", summary="Return the settings matching patterns", syntax="{parameter}...",
    history="7.0.0 Takes several patterns", traits="in_place while_unconfirmed",
)  # fmt: skip
def get(context: SessionContext, argv: list[bytes]) -> Any:
    context.session.flags.add(READ_CONFIG)
    found = [
        (name, _REPLICAS.kind.show(_current(context.node, _REPLICAS)) if name.lower() == _REPLICAS.name else value)
        for name, value in context.node.settings.get(argv[2:])
    ]
    if context.node.users.why_untrusted(context.session.user):
        found = [(name, value) for name, value in found if not _may_be_secret(name)]

    def reply(of_nodes: list[dict[str, str]]) -> Map:
        of_member = of_nodes[1] if len(of_nodes) > 1 else {}  # the first part is the gateway's own
        return Map([(name.encode(), os.fsencode(of_member.get(name, value))) for name, value in found])

    node = context.node
    if not (names := [name for name, _ in found if belongs_to_members(node, name)]):
        return reply([])
    return context.gather(read_settings, names, reply, node.network.members.reachable())


def _current(node: Node, option: Option) -> Any:
    return node.features[Placement].settings.replicas() if option is _REPLICAS else node.settings.value(option)


def _may_be_secret(name: str) -> bool:
    option = FOR_CONFIG.get(name.lower())
    return option is None or isinstance(option.kind, Secret)


def _passwords(argv: list[bytes]) -> Iterator[int]:
    """Yield the positions of secret values, of URLs, and of everything after an unknown name."""
    if len(argv) % 2:  # names and values cannot be told apart
        yield from range(3, len(argv))
        return
    for position in range(2, len(argv), 2):
        name = argv[position].decode("latin-1").lower()
        if name not in FOR_CONFIG:
            yield from range(position + 1, len(argv))
            return
        if _may_be_secret(name) or b"://" in argv[position + 1]:
            yield position + 1


@_sub(
    "CONFIG SET", -4, since="2.0.0", summary="Change settings atomically",
    tips=("request_policy:all_nodes", "response_policy:all_succeeded"), syntax="{parameter value}...",
    history="7.0.0 Takes several options", secrets=_passwords,
)  # fmt: skip
def set_(context: SessionContext, argv: list[bytes]) -> Any:
    node, pairs = context.node, _pairs(argv)
    local = [pair for pair in pairs if pair[0].decode("latin-1").lower() not in sharing.CLUSTER_ONLY]
    if local != pairs:
        values, level = node.settings.parse_changes(pairs, free=sharing.CLUSTER_ONLY), node.config.metadata.level
        if not (local or context.in_transaction or level < CLUSTER_SETTINGS):
            change = _as_change(node, values)
            for name, text in change.settings.items():
                if node.settings.declared.get(name, text) != text:
                    raise CommandError(f"ERR this node's own configuration sets {name}; remove it there first")
            return node.features[Placement].membership.commit(context.session, change, None)
        # As for any fixed option, repeating the current value is allowed.
        for option in [each for each in values if each.name in sharing.CLUSTER_ONLY]:
            if values[option] != _current(node, option):
                name = f"CONFIG SET {option.name}"
                if level < CLUSTER_SETTINGS:
                    raise CommandError(
                        "ERR " + LEVEL_TOO_LOW.message(command=name, level=CLUSTER_SETTINGS, current=level)
                    )
                raise CommandError(f"ERR {name} changes the whole cluster; send it by itself, outside MULTI")
    if not (of_members := [pair for pair in local if belongs_to_members(node, pair[0].decode("latin-1"))]):
        return _execute(context, SetConfig(local))
    return _set_at_members(context, of_members, local)


def _set_at_members(
    context: SessionContext, of_members: list[tuple[bytes, bytes]], pairs: list[tuple[bytes, bytes]]
) -> Any:
    """At a gateway, change all `pairs` here, and then `of_members` at the members. The gateway takes the members'
    settings too, so that it agrees with them on the shared ones. The reply is an error unless every member confirms."""
    node = context.node
    if any(name.lower() == b"requirepass" for name, _ in pairs):  # it may have to change the users as well
        raise CommandError(f"ERR at a gateway, set requirepass and {of_members[0][0].decode()} in separate commands")
    queries = node.network.queries
    asked = [member for member in node.network.members.reachable() if queries.can_reach(member)]
    if not asked:
        raise CommandError(NO_MEMBER_ANSWERS)
    node.settings.set_many(pairs)
    _succeeded(node, SetConfig(pairs))
    problems = dict.fromkeys(sorted(node.config.metadata.nodes), "is unreachable")
    problems |= dict.fromkeys(asked, "has not confirmed it")

    def ask(on_done: Callable[[], None]) -> None:
        def on_answers(refusals: dict[NodeId, str]) -> None:
            for member, refusal in refusals.items():
                if refusal:
                    problems[member] = f"has refused it ({refusal.removeprefix('ERR ')})"
                else:
                    del problems[member]
            on_done()

        queries.ask(_set_at_member.kind, of_members, asked, on_answers, timeout_ms=CHANGE.timeout_ms)

    def reply() -> Any:
        listed = ", ".join(f"node {member} {problem}" for member, problem in problems.items())
        return CommandError(f"ERR CONFIG SET is incomplete: {listed}; repeat it later") if problems else OK

    return context.reply_after(ask, reply)


@async_node_operation("config-set", list[tuple[bytes, bytes]], str, CHANGE)
def _set_at_member(node: Node, pairs: list[tuple[bytes, bytes]], respond: Callable[[str], None]) -> None:
    """Respond with an error reply, or with an empty string after a success."""
    request = SetConfig(pairs)

    def on_result(error: CommandError | None) -> None:
        if error is None:
            _succeeded(node, request)
        respond("" if error is None else error.text)

    try:
        if node.server.shared_config is not None:
            node.server.shared_config.submit(request, on_result)
            return
        node.settings.set_many(pairs)
    except CommandError as error:
        on_result(error)
    else:
        on_result(None)


def _pairs(argv: list[bytes]) -> list[tuple[bytes, bytes]]:
    if len(argv) % 2:
        raise CommandError(errors.SYNTAX)
    return list(zip(argv[2::2], argv[3::2], strict=True))


def _as_change(node: Node, values: dict[Option, Any]) -> Configure:
    followers = values.get(BY_NAME["min-replicas-to-write"], node.settings.required_followers)
    if 0 < values.get(_REPLICAS, 0) <= followers:
        raise CommandError(f"ERR min-replicas-to-write {followers} would refuse all writes with so few replicas")
    return Configure(sharing.encode(values), values.get(_REPLICAS))


@command(
    "REDRAFT CONFIGURE", -4, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    level=CLUSTER_SETTINGS, secrets=_passwords,
    summary="Store shared settings in the cluster; return the nodes whose own configuration overrides each",
)  # fmt: skip
def configure(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    values = node.settings.parse_changes(_pairs(argv), free=sharing.CLUSTER_ONLY)
    if unshared := [each.name for each in values if each.name not in sharing.SHARED and each is not _REPLICAS]:
        raise CommandError(f"ERR each node has its own {unshared[0]}; use CONFIG SET, or redraft config set")
    change = _as_change(node, values)

    def overriding(name: str, text: str) -> list[int]:
        table = node.config.metadata
        return [each for each in table.nodes if table.settings.declared.get(each, {}).get(name, text) != text]

    def reply() -> Map:
        _lift_holds(node, {*change.settings})
        return Map([(name.encode(), overriding(name, text)) for name, text in change.settings.items()])

    return node.features[Placement].membership.commit(context.session, change, reply)


@command(
    "REDRAFT UNCONFIGURE", -3, "noscript no_multi admin", group="server", since="7.0.0", acl="admin dangerous",
    level=CLUSTER_SETTINGS, summary="Remove shared settings from the cluster, so that their defaults apply",
)  # fmt: skip
def unconfigure(context: SessionContext, argv: list[bytes]) -> Any:
    typed = [each.decode("latin-1").lower() for each in argv[2:]]
    for word in typed:
        if word not in BY_NAME:
            raise CommandError(f"ERR unknown setting {word[:128]!a}; redraft table lists the stored ones")
        if BY_NAME[word].name not in sharing.SHARED:
            reason = "always has a value" if BY_NAME[word] is _REPLICAS else "is not stored in the cluster"
            raise CommandError(f"ERR {word} {reason}; change it with redraft config set")
    names = tuple(BY_NAME[each].name for each in typed)
    table = context.node.config.metadata
    declared = {name for each in table.nodes for name in table.settings.declared.get(each, ())}
    for name in names:  # fewer databases would hide keys, and the others protect the server from its clients
        if name == "databases" or (name in declared and not BY_NAME[name].mutable):
            raise CommandError(f"ERR {name} cannot change at run time; change it in the members' configurations")
    return context.node.features[Placement].membership.commit(context.session, Configure({}, removed=names), None)


@_sub("CONFIG RESETSTAT", 2, since="2.0.0", summary="Reset the INFO counters", traits="in_place while_unconfirmed")
def resetstat(context: SessionContext, argv: list[bytes]) -> Any:
    node = context.node
    if not node.features[ClusterInfo].describes_cluster:
        return context.gather(_reset_statistics, None, acknowledge)
    _reset_statistics.start(node, None, lambda part: None)
    return context.reply_after(node.features[ClusterInfo].reset, lambda: OK)


@node_operation("reset-statistics", NoneType, NoneType, CHANGE)
def _reset_statistics(node: Node, request: None) -> None:
    node.stats.recorder.reset_statistics()
    cache = node.memory.value_cache
    cache.lookups = cache.misses = cache.unloads = cache.pages.reads = cache.pages.writes = 0
    cache.keys.spills = 0


@_sub("CONFIG REWRITE", 2, since="2.8.0", summary="Save the current settings to the configuration file")
def rewrite(context: SessionContext, argv: list[bytes]) -> Any:
    return _execute(context, RewriteConfig(context.node.features[UserService].writer.config_lines()))


def _execute(context: SessionContext, request: ConfigRequest) -> Any:
    """Execute a request in this process, or with `--processes` in all of them."""
    node, session = context.node, context.session
    settings, shared = node.settings, node.server.shared_config
    if shared is not None and not context.in_transaction:
        shared.submit(request, partial(_on_shared_result, node, session, request))
        node.registry.block(session, Blocked(WaitKind.WORK))
        return NO_REPLY
    if shared is not None:
        shared.execute(request)
    elif isinstance(request, SetConfig):
        settings.set_many(request.pairs)
    else:
        settings.rewrite(users=request.users)
    if edit := _succeeded(node, request):
        return node.features[UserService].requests.execute(context, edit)
    if node.features[Notifications].depends_on_peers() and not context.in_transaction:
        return node.clients.peer_barrier.reply(
            session, OK, node.features[Feeds].events.is_starting
        )  # event classes may have changed
    return OK


def _on_shared_result(node: Node, session: Session, request: ConfigRequest, error: CommandError | None) -> None:
    if error is None and (edit := _succeeded(node, request)):
        node.features[UserService].requests.continue_with(session, edit)
    else:
        node.registry.unblock(session, error or OK)


def _succeeded(node: Node, request: ConfigRequest) -> Edit | None:
    """Act on a request that can no longer be rolled back. Returns the change to the users that must follow."""
    if isinstance(request, SetConfig):
        named = {name.decode("latin-1").lower() for name, _ in request.pairs}
        _lift_holds(node, named)
        for name, reason in node.settings.ignored():
            if name in named:
                log.warning("%s has no effect: %s", name, reason)
        if "requirepass" in named:
            return node.features[UserService].on_requirepass_set()
    else:
        node.features[UserService].writer.on_config_rewritten(request.users)
    return None


def _lift_holds(node: Node, named: set[str]) -> None:
    if "maxmemory-policy" in named:
        node.memory.eviction_hold.on_option_set()
    if named & {"min-replicas-to-write", "min-slaves-to-write"}:
        node.policy.min_replicas.hold.on_option_set()
