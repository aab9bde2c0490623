"""The HTTP API and web UI: an ASGI application that reaches the node only through `view.NodeView`.

This package has the routes, access control and rendering. Sockets, timers and tasks belong to `server/web`, which runs
the application and implements the view. The package is imported only if http-port is set.
"""
