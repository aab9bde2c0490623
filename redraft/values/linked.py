"""The base class of values that may refer to other keys, as a time series refers to its compactions."""

from __future__ import annotations


class Linked:
    """A value with *links* to the values at other keys of its database (`commands.links`).

    Deleting or overwriting a key does not update the other ends of its links. So a link counts only if the value at its
    other end confirms it, and whoever follows a link must check that.
    """

    __slots__ = ()

    def has_links(self) -> bool:
        """Whether it names any other key."""
        raise NotImplementedError

    def place_at(self, key: bytes, *, may_keep_links: bool = False) -> None:
        """Prepare the value for being stored under a key. It loses its links, unless it `may_keep_links` and they were
        made for this key."""
        raise NotImplementedError


def has_links(value: object) -> bool:
    """Whether a value of any type names another key."""
    return isinstance(value, Linked) and value.has_links()
