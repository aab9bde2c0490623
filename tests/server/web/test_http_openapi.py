"""The description of the HTTP port for programs."""

from __future__ import annotations

from starlette.routing import Route

from redraft.http.application import routes
from redraft.http.openapi import PATHS


def test_it_has_all_routes_and_no_others() -> None:
    there = set()
    for route in routes(None):  # type: ignore[arg-type]
        assert isinstance(route, Route)
        if not route.include_in_schema:
            continue  # a page for people
        path = route.path.replace("{key:key}", "{key}")
        there |= {(path, method.lower()) for method in route.methods or () if method != "HEAD"}
    there |= {("/kv/batch", method) for method in ("get", "put", "delete")}  # a key's route
    told = {(path, method) for path, operations in PATHS.items() for method in operations if method != "parameters"}
    assert there == told
