"""The ASGI application and its routing table."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp

from redraft.http.bodies import DrainMiddleware
from redraft.http.browser.edits import Edits
from redraft.http.exposition import Metrics
from redraft.http.gate import VIEW, AccessControl
from redraft.http.health import Health
from redraft.http.keys import Keys
from redraft.http.members import Members
from redraft.http.openapi import openapi
from redraft.http.overview import INFO, OVERVIEW
from redraft.http.pages import Pages
from redraft.http.problems import HANDLERS
from redraft.http.rendering import ASSETS
from redraft.http.shards import Shards
from redraft.http.usage import SCAN
from redraft.http.view import Argv, NodeView


def new_application(node: NodeView) -> ASGIApp:
    """Create the ASGI application for a node."""
    inner = Starlette(routes=routes(), exception_handlers=HANDLERS)
    inner.router.redirect_slashes = False
    return DrainMiddleware(AccessControl(inner, node))


def routes() -> list[Route]:
    """Build one route per path, because Starlette's `Allow` header lists the methods of only one route."""
    return [
        _route("/livez", Health, Health.livez),
        _route("/readyz", Health, Health.readyz),
        _route("/version", Health, Health.version),
        _route("/status", Health, Health.status),
        _route("/metrics", Metrics, Metrics.metrics, needs=INFO),
        Route("/openapi.json", openapi),
        _route("/kv", Keys, Keys.list_keys),
        _route("/kv/{key:key}", Keys, Keys.handle_key, "GET PUT DELETE"),
        _route("/members", Members, Members.all, "GET POST"),
        _route("/members/{node}", Members, Members.remove, "DELETE"),
        _route("/cluster", Shards, Shards.cluster),
        _route("/shards/{shard}/leader", Shards, Shards.transfer, "PUT"),
        _route("/", Pages, Pages.index, needs=OVERVIEW),
        _route("/events", Pages, Pages.events, needs=OVERVIEW),
        _route("/login", Pages, Pages.login),
        _route("/browse", Pages, Pages.browse),
        _route("/browse/edit", Edits, Edits.edit, "GET POST"),
        _route("/browse/ttl", Edits, Edits.set_ttl, "POST"),
        _route("/browse/delete", Edits, Edits.delete, "GET POST"),
        _route("/usage", Pages, Pages.usage, needs=SCAN),
        _route("/command", Pages, Pages.command, "GET POST"),
        _route("/do/{action}", Pages, Pages.act, "GET POST"),
        *(_route(path, Pages, Pages.asset) for path in ASSETS),
    ]


def _route[H](
    path: str,
    handlers: Callable[[NodeView], H],
    handle: Callable[[H, Request], Awaitable[Response]],
    methods: str = "GET",
    *,
    needs: Argv = (),
) -> Route:
    """Build a route whose handler acts as the request's user. A handler that reads the node without executing a
    command `needs` the right to an equivalent one."""

    async def endpoint(request: Request) -> Response:
        view: NodeView = request.scope[VIEW]
        if needs:
            view.require(needs)
        return await handle(handlers(view), request)

    return Route(path, endpoint, methods=methods.split(), include_in_schema=handlers not in (Pages, Edits))
