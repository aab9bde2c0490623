"""The FT commands. Each is an operation of the coordinator (`node.transactions`), even with one shard.

A search locks its index's prefixes in every shard, so that it sees one instant. It asks the shards in up to three
steps: for the statistics of its words, for their best rows, and for the fields of the page that it returns.
"""
