"""Commits a transaction without PREPARE entries if this node has the only replica of each of its shards.

The node writes the new entries of all groups in one atomic batch, and no other log can have them. COMMIT entries that
are proposed together therefore survive together, with one fsync. Their keys stay locked until each is applied.

Invariants: all entries are proposed or none. They have one log timestamp, so a restore to any time has all or none.
"""

from __future__ import annotations

from collections.abc import Sequence

from redraft.node.transactions.participant.participant import Participant
from redraft.node.transport.transaction_messages import Submit


def commit_in_one_phase(parts: Sequence[tuple[Participant, Submit]]) -> bool:
    """Propose the COMMIT entries of this node's transaction. Returns False, and proposes none, if any shard cannot
    take its entry now. The two-phase protocol then waits or reports the reason."""
    time_ms = max([participant.log_time_ms(submit) for participant, submit in parts])
    staged = []
    for participant, submit in parts:
        if (branch := participant.stage_commit(submit, time_ms)) is None:
            break
        staged.append((participant, branch, submit))
    is_complete = len(staged) == len(parts) and all(
        participant.admit_staged(branch, submit) for participant, branch, submit in staged
    )
    for participant, branch, submit in staged:
        if is_complete:
            participant.propose_staged(branch, submit)
        else:
            participant.discard_staged(branch)
    return is_complete
