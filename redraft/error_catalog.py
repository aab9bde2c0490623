"""What each error code means to a client. `tools/references` generates docs/reference/errors.md from this.

A *prefix* is the first word of an error reply. A *tag* names a narrower condition; `error_codes` formats and recognizes
it. A test checks that the source sends exactly the codes that are declared here.
"""

from __future__ import annotations

from typing import NamedTuple


class Explanation(NamedTuple):
    """The meaning of an error code, and what its receiver should do."""

    meaning: str
    remedy: str
    may_have_run: bool = False
    """Whether the write or cluster change may have taken effect, or may still do so."""


PREFIXES = {
    "BUSY": Explanation(
        "A script has exceeded `busy-reply-threshold`.", "Retry, or send SCRIPT KILL or FUNCTION KILL."
    ),
    "BUSYGROUP": Explanation("The consumer group exists.", "Use it."),
    "BUSYKEY": Explanation("The key to restore exists.", "Add REPLACE."),
    "CLUSTERDOWN": Explanation(
        "No leader was found in time, the keys stayed locked or migrating, the disk hangs, or an earlier pipelined "
        "write failed.",
        "Retry. If it persists, run `redraft status`.",
    ),
    "CROSSSLOT": Explanation(
        "With `redirect moved`, the keys are in different slots.", "Use hash tags or `redirect proxy`."
    ),
    "DENIED": Explanation("Protected mode refuses remote clients.", "Set a password."),
    "ERR": Explanation("The request is invalid, or cannot run in this state.", "Read the message and the note below."),
    "EXECABORT": Explanation("The transaction was discarded.", "Handle the error that it quotes or that preceded it."),
    "GONE": Explanation("The requested log entries were compacted.", "Start from a backup or export."),
    "INVALIDOBJ": Explanation("A HyperLogLog value is corrupt.", "Overwrite or delete it."),
    "IOERR": Explanation(
        "MIGRATE could not reach its target, or lost it.", "Check the keys on both servers.", may_have_run=True
    ),
    "LOADING": Explanation(
        "The node is loading its data or users, or a standby its first copy.", "Retry, or use another node."
    ),
    "MISCONF": Explanation("Disks are nearly full.", "Delete keys or add space."),
    "MOVED": Explanation("With `redirect moved`, another node leads the slot.", "Resend to the given address."),
    "NOAUTH": Explanation("The connection is not authenticated.", "Send AUTH."),
    "NOGROUP": Explanation("The stream or consumer group does not exist.", "Create it."),
    "NOMASTERLINK": Explanation(
        "A Redis replica cannot follow now: it lacks a type, or the cluster lacks a quorum or feature level 35.",
        "Remove the cause that the text names. The replica retries by itself.",
    ),
    "NOPERM": Explanation("The user lacks a permission.", "See ACL LOG."),
    "NOPROTO": Explanation("HELLO named an unknown protocol.", "Use 2 or 3."),
    "NOQUORUM": Explanation("Sentinel discovery cannot reach a majority.", "Ask another node."),
    "NOREPLICAS": Explanation("`min-replicas-to-write` is not met.", "Retry when followers return."),
    "NOSCRIPT": Explanation("The script is not cached.", "Send it with EVAL."),
    "NOTBUSY": Explanation("There is no script to kill.", "Nothing."),
    "OOM": Explanation("Memory is full, or the write or reply is too large.", "Free memory, or use smaller requests."),
    "READONLY": Explanation("The cluster is a standby, or is fenced.", "Write to the primary cluster."),
    "OUTCAST": Explanation("A connecting peer is no longer a valid member.", "Follow the advice in that node's log."),
    "SHAREDPORT": Explanation(
        "REDRAFT FOUND or INVITE reached a port that several processes share.", "Use each process's own port."
    ),
    "TRYAGAIN": Explanation(
        "A slow cross-shard operation kept losing its locks, a waiting one's client closed its sending side, a "
        "replica is corrupt or was reloaded during a long read, a key has just got a compaction rule, or DEBUG met a "
        "migration.",
        "Retry; shorten a slow script.",
    ),
    "UNBLOCKED": Explanation(
        "CLIENT UNBLOCK, a leader change, a switchover, a fence or a stream's deletion ended a wait.",
        "Repeat the command if needed.",
    ),
    "UNKILLABLE": Explanation("The script to kill has written.", "Wait, or stop its node."),
    "UNKNOWN": Explanation(
        "The outcome of a write or cluster change is not known.",
        "Retry only if idempotent, as with REDRAFT ONCE.",
        may_have_run=True,
    ),
    "WITHCOUNT": Explanation("TOPK.LIST has an unknown option. The text is Redis's.", "Correct the call."),
    "WRONGPASS": Explanation("The credentials are wrong, or the user is disabled.", "Check the user and password."),
    "WRONGTYPE": Explanation("The key or JSON path holds another type.", "Use that type's commands."),
}

TAGS = {
    "ALREADY_SPLIT": Explanation("The shard's last split was identical.", "Add AGAIN to split further."),
    "ALREADY_VOTER": Explanation("The node to promote is a voter.", "Nothing."),
    "CHANGE_IN_PROGRESS": Explanation("Another node is still leaving.", "Retry when it has left."),
    "CHANGE_TIMED_OUT": Explanation(
        "A cluster change has not finished yet.", "Watch `redraft status`.", may_have_run=True
    ),
    "LEVEL_TOO_LOW": Explanation("Some nodes do not have this feature yet.", "Finish the upgrade."),
    "MOVE_FINISHED": Explanation("The migration to cancel has ended.", "See `redraft moves`."),
    "NO_QUORUM": Explanation("No majority of the nodes is reachable.", "Restart them, or see `redraft recover`."),
    "NOT_A_MEMBER": Explanation("No member has this id.", "See `redraft members`."),
    "NOT_BOOTSTRAPPED": Explanation("The cluster is still being created or recovered.", "Retry."),
    "REPLICA_CORRUPT": Explanation("A corrupt replica is being repaired.", "Retry."),
    "SHARD_LEADERLESS": Explanation(
        "The change that timed out waits for a shard without a leader.",
        "Restore that shard's majority.",
        may_have_run=True,
    ),
    "UNFIT_LEADER": Explanation(
        "`REDRAFT BALANCE-LEADERS` has skipped a shard whose preferred leader cannot lead now. It balances the others.",
        "Check `redraft status`, and retry once that node has recovered.",
    ),
    "STALE_SPLIT": Explanation("A migration began after the split was planned.", "Check `redraft shards`, then retry."),
    "VALUE_LOST": Explanation(
        "Corruption destroyed the only copy of a value.", "Overwrite or delete the key, or restore a backup."
    ),
}
