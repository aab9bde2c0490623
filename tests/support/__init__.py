"""Shared test helpers. pyproject.toml puts them on the path: `from support.x import y`."""
