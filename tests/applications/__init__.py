"""Typical workloads for libraries built on Redis, run by `tools/applications` with their default key names.

Each program connects to `REDIS_URL` and runs a verifiable workload whose length grows with `SCALE`. It prints
`under way` once it is busy, which is the signal to kill a node or to reshard. It exits with status 0 and a summary, or
reports which library guarantee was violated.
"""
