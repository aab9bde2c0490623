"""The HTTP API and web UI: an ASGI application that reaches the node only through `view.NodeView`.

This package has the routes, access control and rendering. Sockets, timers and tasks belong to `server/web`, which runs
the application and implements the view. The package is imported only if http-port is set.

Start with `application`, which lists the routes, and then read `view`. A request first passes `gate`, which finds its
ACL user. Its handler then executes commands as that user, on the normal client path. A handler that reads the node
directly needs the right to an equivalent command. `problems` turns errors into responses.

| Routes | Modules |
|---|---|
| The API | `keys`, `members`, `shards`; `openapi` describes it |
| Probes and metrics | `health`, `exposition` |
| The web pages | `pages`, with `overview`, `actions`, `plots`, `slot_map` and `usage`; `rendering` fills templates |
| The key browser | `browser`; `stored_text` converts between stored bytes and the text of a form |

The manual page is docs/reference/web.md.
"""
