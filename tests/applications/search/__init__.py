"""Applications of JSON and search. They have their own requirements, which are large."""

from random import Random

DIMENSIONS = 16


def embed(text: str) -> list[float]:
    """A deterministic stand-in for an embedding model."""
    random = Random(text)
    return [random.uniform(-1, 1) for _ in range(DIMENSIONS)]
