"""Typical workloads for libraries built on Redis, run by `tools/applications`.

Each program connects to `REDIS_URL`, runs a verifiable job and prints `half way` at its midpoint. It exits with status
0 and a summary, or reports which library guarantee was violated. `tools/applications` kills the leader of three nodes
at `half way`, so a few seconds of work must remain. Where the library allows it, keys share a hash tag so that
multi-key operations stay within one shard.
"""
