"""The errors that other nodes or the CLI act on, defined once for the sender and the receiver.

The first word of an error reply (`ERR`, `CLUSTERDOWN`, …) belongs to client libraries and is often too general. An
`ErrorCode` identifies the condition with a tag after the message:

>>> text = NOT_A_MEMBER.message(4)
>>> text
'node 4 is not a member [NOT_A_MEMBER 4]'
>>> NOT_A_MEMBER.matches(text, 4), NOT_A_MEMBER.matches(text, 5)
(True, False)

Earlier releases send no tags and search messages for a phrase. So each message still contains its phrase, and an error
without a tag is recognized by it. Texts that are compared byte for byte cannot carry a tag; they are frozen below.

Errors that Redis defines, such as "unknown subcommand", keep Redis's text and need no code.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

_TAG = re.compile(r" \[([A-Z][A-Z_]+)(?: (\d+))?\]")


@dataclass(frozen=True, slots=True)
class ErrorCode:
    """A condition with a stable name. In its texts, `{}` is the subject: the id of a node, shard or migration."""

    name: str
    template: str
    legacy_phrase: str = ""
    """The substring by which releases without tags identify the condition; empty if they do not know it."""

    def message(self, subject: int | None = None, **fields: object) -> str:
        """Format the tagged message. The caller adds the error prefix."""
        tag = self.name if subject is None else f"{self.name} {subject}"
        return f"{self.template.format(subject, **fields)} [{tag}]"

    def matches(self, error: Exception | str, subject: int | None = None) -> bool:
        """Whether an error from any release reports this condition, and for `subject` if one is given."""
        text = str(error)
        if tags := _TAG.findall(text):
            return any(name == self.name and (subject is None or found == str(subject)) for name, found in tags)
        pattern = re.escape(self.legacy_phrase).replace(r"\{\}", r"\d+" if subject is None else str(subject))
        return bool(pattern and re.search(pattern, text))

    def detail(self, error: Exception | str) -> str:
        """The text after the legacy phrase, without tags, for display. The whole text if it lacks the phrase."""
        text = _TAG.sub("", str(error))
        return text.split(self.legacy_phrase, 1)[-1] if self.legacy_phrase else text


# Membership.

NOT_BOOTSTRAPPED = ErrorCode("NOT_BOOTSTRAPPED", "the cluster is not founded yet: {reason}", "founded")
NOT_A_MEMBER = ErrorCode("NOT_A_MEMBER", "node {} is not a member", "node {} is not a member")
ALREADY_VOTER = ErrorCode("ALREADY_VOTER", "node {} is a voter already", "node {} is a voter already")
CHANGE_IN_PROGRESS = ErrorCode(
    "CHANGE_IN_PROGRESS", "a change is under way: node {node} is leaving", "a change is under way: "
)
CHANGE_TIMED_OUT = ErrorCode("CHANGE_TIMED_OUT", "it was not done in time: {change}", "it was not done in time: ")
SHARD_LEADERLESS = ErrorCode(
    "SHARD_LEADERLESS", "but nobody leads shard {shards}: see redraft status", "but nobody leads"
)
"""Accompanies `CHANGE_TIMED_OUT` if the change cannot make progress."""
NO_QUORUM = ErrorCode(
    "NO_QUORUM",
    "there is no majority; unreachable nodes: {nodes}. Restart them; if they are permanently lost, see redraft recover",
    "see redraft recover",
)
LEVEL_TOO_LOW = ErrorCode(
    "LEVEL_TOO_LOW",
    "'{command}' needs feature level {level}, and the cluster is at {current} until all of its nodes are upgraded",
    "needs feature level",
)

# Slot migrations.

ALREADY_SPLIT = ErrorCode(
    "ALREADY_SPLIT",
    "shard {} is divided so already: to split it again, add AGAIN (redraft split --again)",
    "shard {} is divided so already",
)
UNFIT_LEADER = ErrorCode("UNFIT_LEADER", "shard {} keeps its leader, because its preferred one, node {node}, {reason}")
STALE_SPLIT = ErrorCode(
    "STALE_SPLIT",
    "slots have begun to move meanwhile: look again, and say it again",
    "slots have begun to move meanwhile: look again, and say it again",
)
"""The split was planned before the latest migration started."""
MOVE_FINISHED = ErrorCode("MOVE_FINISHED", "move {} is over", "move {} is over")

# Corruption.

VALUE_LOST = ErrorCode(
    "VALUE_LOST",
    "the value of key {key} was lost to disk corruption: overwrite or delete the key, or restore a backup",
)
REPLICA_CORRUPT = ErrorCode("REPLICA_CORRUPT", "a corrupt replica is being repaired: retry the command")

# Frozen texts. Changing one breaks rolling upgrades.

UNKNOWN_OUTCOME = (
    "UNKNOWN the leader was lost before the outcome of the write was known: it may or may not have been applied"
)
NOT_PROPOSED = "CLUSTERDOWN the write was refused: this node leads no more"
NO_LEADER = "CLUSTERDOWN no leader was found in time: the command was not executed"
IS_MOVING = "CLUSTERDOWN the slot is on its way to another shard, which takes too long"
"""A slot migration takes too long, for example because one of the two shards has no leader."""
EARLIER_WRITE_FAILED = "CLUSTERDOWN an earlier write in the pipeline failed: the command was not executed"
DISK_HUNG = "CLUSTERDOWN the disk of this node does not respond: the command was not executed"
"""Sent to a new connection, which is then closed, while an fsync blocks the event loop."""
STALE_MIGRATION = "ERR the move goes on otherwise"
"""The command belongs to a migration attempt that has been superseded."""
NO_DISK = (
    "MISCONF the disks of this shard's nodes are nearly full: commands that need room are refused until there is some"
    " again (disk-reserve)"
)
NODE_FULL = "OOM a node that holds this shard is nearly out of memory: delete keys, or add memory or nodes"
REPLY_TOO_LARGE = "OOM the reply does not fit in this node's memory: request less data at a time"
TOO_LARGE_TO_FORWARD = (
    "ERR the replies are too large to be passed on to this node: ask the leader, or for less at a time"
)
NO_REPLICAS = "NOMASTERLINK a copy can be had here, but no changes follow it: see redraft export and redraft changes"
"""Rejects a Redis replica. On NOMASTERLINK it retries once per second; on other errors, in a tight loop."""
FENCED = "OUTCAST this node does not take that peer any more: "
"""Starts the error for an authenticated peer that is no longer a valid member and must stop."""
REMOVED = "was removed from the cluster"
"""Ends a `FENCED` error if the reason is permanent removal."""
