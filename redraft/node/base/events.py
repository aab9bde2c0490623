"""Named events: how a component notifies the layers above it without depending on them."""

from __future__ import annotations

from collections.abc import Callable


class Event[**P]:
    """A synchronous notification. `emit` calls the subscribers in the order in which they subscribed."""

    def __init__(self) -> None:
        self._handlers: list[Callable[P, object]] = []
        self.emit: Callable[P, object] = self.call_all

    def subscribe(self, *handlers: Callable[P, object]) -> None:
        """Add subscribers. A sole subscriber is called directly, since some events are on the request path."""
        self._handlers += handlers
        self.emit = self._handlers[0] if len(self._handlers) == 1 else self.call_all

    def call_all(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Like `emit`. Subscribe this method to another event, because `emit` is replaced by each subscription."""
        for handler in self._handlers:
            handler(*args, **kwargs)
