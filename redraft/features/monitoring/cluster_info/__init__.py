"""Makes INFO at a gateway describe the cluster as one database (docs/reference/gateway.md).

A gateway has no data, and sees only its own clients' commands. For INFO it therefore asks the other nodes.

| Module | Job |
|---|---|
| `figures` | What one node reports |
| `collector` | Asks for these reports, in rounds that concurrent callers share |
| `counters` | Adds up the nodes' counters, so that the sums never fall when a node restarts or leaves |
| `sections` | Turns the result into the fields of INFO |

Start with `collector`.
"""
