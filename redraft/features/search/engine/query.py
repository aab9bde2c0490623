"""A parsed query. Its texts still have their escapes and `$` parameters, and its fields are not looked up yet."""

from __future__ import annotations

from typing import NamedTuple


class Everything(NamedTuple):
    """`*`"""


class Word(NamedTuple):
    """A word, perhaps with `*` before or after it, or with `%` around it."""

    text: bytes


class Phrase(NamedTuple):
    """Quoted text."""

    text: bytes


class Pattern(NamedTuple):
    """`w'a?c*'`"""

    text: bytes


class Tags(NamedTuple):
    """`@field:{a | b*}`"""

    field: bytes
    choices: list[Word | Phrase | Pattern]


class Range(NamedTuple):
    """`@field:[…]`, whose words are numeric bounds, a circle or a vector range."""

    field: bytes
    words: list[bytes]


class Missing(NamedTuple):
    """`ismissing(@field)`"""

    field: bytes


class Scoped(NamedTuple):
    """`@a|b:…`, which limits words to some TEXT fields."""

    fields: list[bytes]
    child: Node


class Attributed(NamedTuple):
    """`…=>{$name: value}`"""

    child: Node
    attributes: dict[bytes, bytes]


class AllOf(NamedTuple):
    children: list[Node]


class AnyOf(NamedTuple):
    children: list[Node]


class Not(NamedTuple):
    child: Node


class Optional(NamedTuple):
    """`~…`, which only adds to the score."""

    child: Node


type Node = (
    Everything | Word | Phrase | Pattern | Tags | Range | Missing | Scoped | Attributed | AllOf | AnyOf | Not | Optional
)


def ungrouped(node: Node) -> Node:
    """A node without the parentheses around it."""
    while isinstance(node, AllOf) and len(node.children) == 1:
        node = node.children[0]
    return node


def is_for_scores(node: Node) -> bool:
    """Whether a node is optional or has a weight."""
    return isinstance(node, Optional) or (isinstance(node, Attributed) and b"weight" in node.attributes)


def operands_of(node: AllOf | AnyOf, dialect: int) -> list[Node]:
    """The children. As in RediSearch, `(a b) c` has three, and so has `a (b c)` from dialect 2 on. This matters for
    their distances."""
    children = [*map(ungrouped, node.children)]
    for at, child in enumerate(children[: min(2, dialect)]):
        if isinstance(child, (AllOf, AnyOf)) and isinstance(child, AllOf) == isinstance(node, AllOf):
            return [*children[:at], *(operands_of(child, dialect) or [child]), *children[at + 1 :]]
    return children


class Nearest(NamedTuple):
    """`=>[KNN count @field $vector]`"""

    size: bytes
    field: bytes
    vector: bytes
    attributes: dict[bytes, bytes]
    """By lower-case name, including the options in the brackets."""


class Query(NamedTuple):
    filter: Node
    nearest: Nearest | None
    has_words: bool
    """Whether documents can have different scores."""
