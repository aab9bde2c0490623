"""Backups and the log archive.

* Storage: `objects` and `s3` hold bytes, `store` names them, and `records`, `segments` and `legacy` define formats.
* Writing: `source` reads the cluster, `cut` fixes one instant for all shards, `capture` copies images, `follower`
  copies logs, `continuous` schedules both and `pruning` removes old backups.
* Reading: `coverage` decides which times are restorable, and `plan` chooses what a restore replays.
"""
