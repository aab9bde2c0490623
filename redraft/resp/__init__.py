"""The Redis protocol: request parsing (RESP arrays and inline commands) and reply encoding (RESP2 and RESP3).

This package does no I/O and does not depend on commands or sessions.
"""
