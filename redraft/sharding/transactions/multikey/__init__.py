"""Executes a command whose keys are in several shards as a sequence of single-shard calls.

The calls are part of a speculative run (`execution.py`), so all keys are locked and the writes commit together. Start
with `dispatch.py`, which chooses one of these strategies. A new command needs no code here.

| Module | Strategy |
|---|---|
| `fan_out` | Each shard executes its own part, as for MSET and DEL |
| `elements`, `streams` | Pops, moves and stream reads become single-key commands |
| `linked` | A command that follows links between values makes its own calls (`commands.links`) |
| `evaluation`, `shard_reads`, `scratch` | By default, one shard runs the handler on copies of the other keys |

`effects` divides the writes that a standby receives among its shards.
"""
