"""RocksDB storage: the Raft logs (`log_store`), shard images (`image`) and the data directory (`directory`).

Only this package imports rocksdict. It treats the contents of entries and records as opaque.
"""
