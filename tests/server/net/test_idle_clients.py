"""The idle timeout, in virtual time."""

from __future__ import annotations

from types import SimpleNamespace

from redraft.server.net.idle_clients import IdleClients
from support.work import counting
from support.world import World


def test_only_the_clients_that_are_due_are_examined() -> None:
    world = World(timeout=5)
    idle, sessions = IdleClients(world.node), [world.connect().session for _ in range(100)]
    for session in sessions:
        session.transport = SimpleNamespace(session=session, last_served_ms=0)

    def overdue_after(milliseconds):
        world.clock.ns += milliseconds * 1_000_000
        found = [each.session for each in idle.take_overdue(())]
        for session in found:
            world.node.registry.close(session)
        return found

    assert overdue_after(1000) == []
    idle.on_served(sessions[1:])
    with counting() as counts:
        assert overdue_after(1000) == []
    assert counts["opcode"] < 200
    assert overdue_after(3001) == sessions[:1]
    assert overdue_after(999) == []
    assert overdue_after(1) == sessions[1:]
