"""The ASGI application and its routing table."""

from __future__ import annotations

from starlette.applications import Starlette
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from redraft.http.bodies import DrainMiddleware
from redraft.http.exposition import Metrics
from redraft.http.gate import AccessControl
from redraft.http.health import Health
from redraft.http.keys import Keys
from redraft.http.members import Members
from redraft.http.openapi import openapi
from redraft.http.pages import CONTENT_TYPES, Pages, static
from redraft.http.problems import HANDLERS
from redraft.http.view import NodeView


def new_application(node: NodeView) -> ASGIApp:
    """Create the ASGI application for a node."""
    inner = Starlette(routes=routes(node), exception_handlers=HANDLERS)
    inner.router.redirect_slashes = False
    return DrainMiddleware(AccessControl(inner, node))


def routes(node: NodeView) -> list[BaseRoute]:
    """Build one route per path, because Starlette's `Allow` header lists the methods of only one route."""
    health, keys, members = Health(node), Keys(node), Members(node)
    pages = Pages(node)
    ui_routes = (
        ("/", pages.index, ["GET"]),
        ("/events", pages.events, ["GET"]),
        ("/browse", pages.browse, ["GET"]),
        ("/command", pages.command, ["GET", "POST"]),
        ("/do/{action}", pages.act, ["GET", "POST"]),
        *((f"/{name}", static, ["GET"]) for name in CONTENT_TYPES),
    )
    return [
        Route("/livez", health.livez),
        Route("/readyz", health.readyz),
        Route("/version", health.version),
        Route("/status", health.status),
        Route("/metrics", Metrics(node).metrics),
        Route("/openapi.json", openapi),
        Route("/kv", keys.list_keys),
        Route("/kv/{key:key}", keys.handle_key, methods=["GET", "PUT", "DELETE"]),
        Route("/members", members.all, methods=["GET", "POST"]),
        *(Route(path, handler, methods=methods, include_in_schema=False) for path, handler, methods in ui_routes),
        Route("/members/{node}", members.remove, methods=["DELETE"]),
    ]
