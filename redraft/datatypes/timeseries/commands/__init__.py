"""The commands of RedisTimeSeries, as in Redis 8.8.

| Module | Has |
|---|---|
| `definitions` | TS.CREATE, TS.ALTER, TS.CREATERULE and TS.DELETERULE |
| `samples` | TS.ADD, TS.MADD, TS.INCRBY, TS.DECRBY and TS.DEL |
| `steps` | The internal commands of `linking`, and the one for imports |
| `reads` | TS.GET, TS.RANGE, TS.REVRANGE and TS.INFO |
| `queries` | TS.QUERYINDEX, TS.MGET, TS.MRANGE and TS.MREVRANGE |
| `shard_reads` | How a coordinator asks the shards for the last two groups |
| `access`, `arguments`, `replies` | What they share |
"""

from __future__ import annotations

from redraft.datatypes.timeseries.commands import definitions, queries, reads, samples, steps  # noqa: F401
