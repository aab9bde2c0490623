"""Backups and the log archive.

A backup is a copy of every shard's image at one instant. The archive adds the later log entries, so that a restore can
replay them up to a chosen time. A backup's manifest is written last, so an interrupted backup is never used.

Start with `store`, which shows the layout, and `records`. Then read `capture`. The manual page is
docs/reference/backup.md.

* Storage: `objects` and `s3` hold bytes, `store` names them, and `records`, `segments` and `legacy` define formats.
* Writing: `source` reads the cluster, `cut` fixes one instant for all shards, `capture` copies images, `follower`
  copies logs, `continuous` schedules both and `pruning` removes old backups.
* Reading: `coverage` decides which times are restorable, and `plan` chooses what a restore replays.
"""
