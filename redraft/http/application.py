"""The ASGI application, and the routes from paths to their handlers."""

from __future__ import annotations

from starlette.applications import Starlette
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from redraft.http.bodies import WholeRequests
from redraft.http.exposition import Metrics
from redraft.http.gate import Gate
from redraft.http.health import Health
from redraft.http.keys import Keys
from redraft.http.members import Members
from redraft.http.openapi import openapi
from redraft.http.pages import KINDS, Pages, static
from redraft.http.problems import HANDLERS
from redraft.http.view import NodeView


def new_application(node: NodeView) -> ASGIApp:
    """The ASGI application of a node."""
    inner = Starlette(routes=routes(node), exception_handlers=HANDLERS)
    inner.router.redirect_slashes = False
    return WholeRequests(Gate(inner, node))


def routes(node: NodeView) -> list[BaseRoute]:
    """All paths, each once: Starlette's `Allow` has the methods of one route."""
    health, keys, members = Health(node), Keys(node), Members(node)
    pages = Pages(node)
    of_people = (
        ("/", pages.first, ["GET"]),
        ("/events", pages.events, ["GET"]),
        ("/browse", pages.browse, ["GET"]),
        ("/command", pages.command, ["GET", "POST"]),
        ("/do/{action}", pages.act, ["GET", "POST"]),
        *((f"/{name}", static, ["GET"]) for name in KINDS),
    )
    return [
        Route("/livez", health.livez),
        Route("/readyz", health.readyz),
        Route("/version", health.version),
        Route("/status", health.status),
        Route("/metrics", Metrics(node).metrics),
        Route("/openapi.json", openapi),
        Route("/kv", keys.listed),
        Route("/kv/{key:key}", keys.one, methods=["GET", "PUT", "DELETE"]),
        Route("/members", members.all, methods=["GET", "POST"]),
        *(Route(path, answer, methods=methods, include_in_schema=False) for path, answer, methods in of_people),
        Route("/members/{node}", members.remove, methods=["DELETE"]),
    ]
