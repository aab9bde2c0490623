"""Divides the latency of a request into stages: locks, fsync, replication and other (docs/reference/monitoring.md).

`node.stats.request_tracer` chooses the requests to time. This package finds out what they are waiting for. It only
inspects the node's state, at the points where a wait can begin. Requests that are not timed pay nothing for it.

Start with `observer`, which runs before a tick sends its frames, and after each fsync. It asks `waits` for the current
stage of each timed session. If a leader at another node executes a part of the request, `remote_parts` has that leader
time the part and return the durations.
"""
