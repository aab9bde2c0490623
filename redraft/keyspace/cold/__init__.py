"""Cold values: the marker that replaces a value in memory, and reading the value back from the image.

`keyspace.cache` decides which values are cold.

Invariant: the image has the current payload of every cold key. Its deadline there may be out of date.
"""
