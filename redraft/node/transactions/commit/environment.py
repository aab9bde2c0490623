"""The collaborators of a coordinator."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from redraft.node.base.slot_map import SlotMap
from redraft.node.pubsub.pubsub_order import MessageOrder
from redraft.node.services import NodeServices
from redraft.node.shards.context import ShardContext
from redraft.node.stats.recorder import StatsRecorder
from redraft.node.transactions.availability import Availability
from redraft.node.transactions.commit.tickets import Tickets
from redraft.node.transactions.execution import ScriptRunner
from redraft.node.transactions.messenger import Messenger
from redraft.node.transactions.prediction.remote_shard import ReplyHistory
from redraft.node.transactions.reply_limits import ReplyLimit
from redraft.node.transactions.statistics import TransactionStatistics


class Environment(NamedTuple):
    """What all attempts of a coordinator share."""

    node: NodeServices[ShardContext]
    slot_map: SlotMap
    messenger: Messenger
    availability: Availability
    run_script: ScriptRunner
    history: ReplyHistory
    tickets: Tickets
    statistics: TransactionStatistics
    new_reply_limit: Callable[[], ReplyLimit]
    recorder: StatsRecorder
    message_order: MessageOrder
