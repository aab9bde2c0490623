"""Deterministic simulation of whole clusters in one process, in virtual time.

Everything above the sockets is production code: sessions, routing, ticks, Raft, keyspace, commands and the metadata
group. The layers below are simulated and may misbehave as real hardware can. An event queue drives the run: the same
seed produces the same events, byte for byte. Start at `runs.run`; docs/design/testing.md describes the use.

* `machines`: clocks, disks, the network, and the process that drives a real node on them.
* `runs`: assembles a cluster from a seed, runs it and reports the outcome.
* `faults`: what goes wrong during a run.
* `workloads`: the clients, and the checks of their replies.
* `checkers`: the invariants of the nodes' state, and models that the workloads share.
* `scenarios`: directed runs that reach one rare state.
* `standby`: runs in which a second cluster and a PSYNC follower copy the first.
* `seeded_bugs`: deliberate bugs that the simulator must detect.
* `inspection`: traces, state dumps and an interactive shell.
* `measurements`: throughput and work in virtual time, without faults.
* `tests`: the part of the test suite that uses the simulator.
"""
