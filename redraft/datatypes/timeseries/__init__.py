"""Time series, as in the RedisTimeSeries module of Redis 8.8 (docs/reference/time-series.md).

| Modules | Job |
|---|---|
| `series`, `chunks` | The value type, and the stored form of its samples. Start here. |
| `rules`, `compaction` | A compaction rule with its open bucket, and what a write changes in its destination |
| `linking` | The single-key calls by which commands keep both ends of a rule in step, across shards |
| `labels` | Filters, and each database's index of labels |
| `range_query`, `ranges`, `aggregation`, `columns` | Range queries, which run on a snapshot and in time slices |
| `commands` | The TS commands |
| `rdb_form`, `gorilla` | The form of a series in DUMP payloads and RDB files, and Redis's compressed chunks |
| `replica_order`, `import_warnings` | What a Redis replica and an import need beyond the recorded commands |

This module registers the type. It does not import `commands`, so that offline tools can decode series without them.
numpy is loaded by the first range query or DUMP. Writes do not use it.

Design:

* A rule is a link between two keys (`commands.links`). The source has the rule and its open bucket, and the compaction
  names its source. So a sample needs a second key only if it closes a bucket or changes a closed one.
* A TS.ADD within the open buckets is logged like any write (`compaction.is_in_open_buckets`). Other writes to a source
  are executed speculatively first.
* The summaries of open buckets take appended samples in groups (`Header.deferred`). The results do not depend on the
  size of the groups.
* Sums are formed in the order of the samples, and every stored NaN has the same bits. Results thus do not depend on the
  machine.
"""

from __future__ import annotations

from redraft.commands import modules, type_registry
from redraft.datatypes.timeseries import import_warnings, linking, rdb_form, replica_order
from redraft.datatypes.timeseries.series import Series
from redraft.keyspace.replication import Needs
from redraft.levels import MODULE_TYPES

modules.register(
    modules.Module("timeseries", {MODULE_TYPES: 80800}, groups=("timeseries",), acl_categories=("timeseries",))
)

type_registry.register(
    type_registry.DataType(
        title="time series",
        level=MODULE_TYPES,
        group="timeseries",
        value_class=Series,
        rdb_type=rdb_form.RDB_TYPE,
        content_class=rdb_form.SeriesContent,
        content_of=rdb_form.content_of,
        value_of=rdb_form.value_of,
        restored_bytes=rdb_form.restored_bytes,
        follower_needs=Needs.MODULES.value,
        preview_command=(b"TS.REVRANGE", b"-", b"+", b"COUNT", b"100"),
        replay_warning=import_warnings.warning_for,
        has_catalog=True,
        rename_linked=linking.rename,
        unlink_effect=linking.unlink_call,
        own_effects={linking.STEP: linking.step_for_redis, rdb_form.LOAD: rdb_form.load_for_redis},
        order_for_redis=replica_order.arranged,
    )
)
