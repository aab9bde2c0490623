"""The Pub/Sub messages with which Sentinel reports changes of the topology."""

from __future__ import annotations

from collections.abc import Iterator

from redraft.node.sentinel.topology import Instance, Topology

SWITCH_MASTER = b"+switch-master"


def events_between(before: Topology, after: Topology, master_name: str) -> Iterator[tuple[bytes, str]]:
    """Yield the channel and message of each change."""
    master = f"{master_name} {_endpoint(after.master)}"
    has_switched = after.master.address != before.master.address
    if has_switched:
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


def _endpoint(instance: Instance) -> str:
    return f"{instance.address.host} {instance.address.port}"


def _health_channel(instance: Instance) -> bytes:
    return b"-sdown" if instance.is_up else b"+sdown"
