"""Commands that act on a connection or on the node. They share one command table with the data commands.

They live here rather than in `commands/` because they need the node. A handler has the signature `(context:
SessionContext, argv) -> reply`, runs in the client's command order as soon as it is dispatched, and is never logged.
"""
