"""Finds out for the web page what the cluster holds and who uses it (docs/reference/web.md).

Nothing here runs until a page asks, and the work of each answer is bounded, whatever the size of the data.

| Module | Question | Asked of |
|---|---|---|
| `key_sample` | Which prefixes and keys take the memory? | The leaders |
| `traffic_sample` | Which prefixes and keys get the commands? | The clients' nodes and gateways |
| `client_activity` | Which clients are active, and which commands are slow? | All nodes and gateways |

`common.usage` has the results' types.
"""
