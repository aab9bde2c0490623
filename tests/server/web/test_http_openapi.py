"""The OpenAPI description of the HTTP API."""

from __future__ import annotations

from redraft.http.application import routes
from redraft.http.openapi import PATHS


def test_the_description_lists_exactly_the_existing_routes() -> None:
    there = set()
    for route in routes():
        if not route.include_in_schema:
            continue  # an HTML page
        path = route.path.replace("{key:key}", "{key}")
        there |= {(path, method.lower()) for method in route.methods or () if method != "HEAD"}
    there |= {("/kv/batch", method) for method in ("get", "put", "delete")}  # a key's route
    reported = {(path, method) for path, operations in PATHS.items() for method in operations if method != "parameters"}
    assert there == reported
