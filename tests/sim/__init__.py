"""Deterministic simulation of whole clusters in one process, in virtual time.

Everything above the sockets is production code: sessions, routing, ticks, Raft, keyspace, commands and the metadata
group. The layers below are simulated and may misbehave as real hardware can: `clocks`, `disk`, `wires`. A `machine` is
one process with its disk. A `cluster` holds the machines, the `clients` whose histories are checked, the fault injector
(`chaos`) and the `invariants` checked after every event. The last two modules list the faults and the checks.

An event queue (`events`) drives the run: the same seed produces the same events, byte for byte.
"""
