"""An operation does not fail with a slow one that shared its batch."""

from __future__ import annotations

from redraft.node.transactions.attempt import TOO_SLOW
from redraft.node.transactions.participant.branches import Branches
from support.cross_shard import A, B, key_in, sharded_fleet, start


def test_only_the_operation_whose_locks_keep_expiring_fails(monkeypatch):
    fleet, keys, enqueue = sharded_fleet(), [key_in(0, "slow"), key_in(1, "slow")], Branches.enqueue

    def expire(self, sender, request):
        enqueue(self, sender, request)
        if (0, keys[1].encode()) in request.keys.writes:
            self.revoke([self.by_ticket[sender, request.ticket]], has_expired=True)

    monkeypatch.setattr(Branches, "enqueue", expire)
    slow, quick = start(fleet, "MSET {} 1 {} 1".format(*keys)), start(fleet, f"MSET {A} 1 {B} 1")
    fleet.pass_time(500)
    assert [str(each) for each in slow.replies()] == [TOO_SLOW]
    assert quick.replies() == [b"OK"]
