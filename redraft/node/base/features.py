"""Lets a command's handler find the state of its feature, whose type the core does not know."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any


class Features(dict[Any, Any]):
    """The components that are attached to a node, by their class: `node.features[PubSub]`.

    Only handlers and reports look things up here. A component gets its collaborators through its constructor.
    """

    def add[T](self, component: T) -> T:
        """Register a component and return it."""
        assert type(component) not in self
        self[type(component)] = component
        return component

    if TYPE_CHECKING:

        def __getitem__[T](self, kind: type[T]) -> T: ...
