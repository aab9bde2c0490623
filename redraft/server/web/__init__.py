"""The HTTP port: serves the application in `redraft.http`, and connects it to the node (docs/reference/web.md).

Start with `listener`, which accepts connections and serves them with hypercorn on the node's trio loop. It limits them,
so that HTTP cannot slow down the Redis port. The application reaches the node through `node_view`. Its commands run on
in-process `connections`, so they get the same checks as any client's.

While the event loop is blocked or not yet running, `fallback_responder` answers from a thread that the node is alive
but not ready.
"""
