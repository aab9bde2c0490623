"""Backups and the log archive.

* Storage: `objects` and `bucket` hold bytes, `store` names them, and `records`, `segments` and `legacy` define formats.
* Writing: `source` reads the cluster, `take` copies images, `follower` copies logs, `upkeep` schedules both and
  `pruning` removes old backups.
* Reading: `coverage` decides which times are restorable, and `plan` chooses what a restore replays.
"""
