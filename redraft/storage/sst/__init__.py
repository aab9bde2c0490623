"""Reads RocksDB's sorted tables (SST files) and manifest directly, for `redraft repair`.

RocksDB refuses a whole database if one file does not open, and does not tell which file a value comes from. These
readers cover the formats that images use: table format 6, XXH3 checksums, one index block, and Snappy compression.
"""
