"""The Pub/Sub messages with which Sentinel reports changes of the topology."""

from __future__ import annotations

from collections.abc import Iterator

from redraft.node.admission.redirect import member_name
from redraft.node.sentinel.topology import Instance, Topology

SWITCH_MASTER = b"+switch-master"


def events_between(before: Topology, after: Topology, master_name: str) -> Iterator[tuple[bytes, str]]:
    """Yield the channel and message of each change."""
    master = f"{master_name} {_endpoint(after.master)}"
    has_switched = after.master.address != before.master.address
    if has_switched:
        is_lost = any(
            each.node == before.master.node and not each.is_up for each in (*after.replicas, *after.sentinels)
        )
        if before.master.is_up and is_lost:  # the election ended within one tick
            yield b"+sdown", f"master {master_name} {_endpoint(before.master)}"
        yield SWITCH_MASTER, f"{master_name} {_endpoint(before.master)} {_endpoint(after.master)}"
    elif after.master.is_up != before.master.is_up:
        yield _health_channel(after.master), f"master {master}"
    was_up = {} if has_switched else {each.address: each.is_up for each in before.replicas}
    for replica in after.replicas:
        message = f"slave {replica.address} {_endpoint(replica)} @ {master}"
        if replica.address not in was_up:
            yield b"+slave", message
        if replica.is_up != was_up.get(replica.address, True):
            yield _health_channel(replica), message


def sentinel_events_between(
    before: Topology, after: Topology, master_name: str, cluster_id: str
) -> Iterator[tuple[bytes, str]]:
    """Yield the changes of the other Sentinels. They precede those of `events_between`."""
    was_up = {each.address: each.is_up for each in before.sentinels}
    for sentinel in after.sentinels:
        name = member_name(cluster_id, sentinel.node)
        message = f"sentinel {name} {_endpoint(sentinel)} @ {master_name} {_endpoint(before.master)}"
        if sentinel.address not in was_up:
            yield b"+sentinel", message
        if sentinel.is_up != was_up.get(sentinel.address, True):
            yield _health_channel(sentinel), message


def _endpoint(instance: Instance) -> str:
    return f"{instance.address.host} {instance.address.port}"


def _health_channel(instance: Instance) -> bytes:
    return b"-sdown" if instance.is_up else b"+sdown"
