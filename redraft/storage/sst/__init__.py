"""Reads RocksDB's sorted tables (SST files) and manifest directly, for `redraft repair` and for `storage.read_ahead`.

RocksDB refuses a whole database if one file does not open, and does not tell which file a value comes from. These
readers cover the formats that images use: table format 6, XXH3 checksums, one index block, and Snappy compression.

Start with `merged`, which finds each key's newest readable record and judges whether it is current. `file_order` sorts
the files by age, using the `manifest` if there is one. `table` reads one file through `blocks` and `encoding`. `bloom`
can prove that a key was not in a corrupt block.
"""
