"""Secondary indexes on hashes and JSON documents, and the FT commands (docs/reference/search.md).

Only index definitions are replicated, by `logged_commands`. Each replica derives the contents from its keys.

| Package | Job |
|---|---|
| `commands` | Parses an FT command, asks every shard, and merges the answers. Start here. |
| `runtime` | Runs indexing and searches in time slices, and saves indexes to disk |
| `engine` | Indexes and queries of one replica, without any knowledge of nodes |

Design:

* Index definitions are replicated, and their contents derived. A write only marks its key stale, also during
  speculation, and each replica reindexes it in time slices or before a search. A node with one shard creates its router
  at the first FT command, so a workload without indexes pays nothing.
* An index is a list of immutable segments, with their fields in numpy columns. A search holds its locks only to copy
  that list, and then runs as generators that yield their work. A write saves the old value of a document that such a
  search may still load. Threads would not help, because most steps hold the GIL. Each segment is saved once, and a
  stamp in the image names the list that belongs to it.
"""
