"""The forms of these types in DUMP payloads and RDB files, and those of the filters in SCANDUMP.

The decoders take input from clients. They check everything on which a command's cost or safety depends, and allocate
only in proportion to what they have read.
"""
