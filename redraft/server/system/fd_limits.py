"""File descriptors: how many the process may have, and how many of them are left for clients.

A process that has none left cannot write its image, reach another node, or read how much memory it has. So some are
kept for that: for the files of the log and of some images, for links and snapshots, and for what is opened for a
moment. As Redis does, a start raises the soft limit as far as it must and may, and lowers `maxclients` to what is left.
What clients do not need either is for the images of further shards: where that is little, they are opened in turns.
"""

from __future__ import annotations

import logging
import resource
from collections.abc import Callable

from redraft.config.scalar_types import OptionError
from redraft.config.settings import Settings
from redraft.storage.open_images import FILES_OF_AN_IMAGE, MOST_OPEN, OpenImages
from redraft.storage.rocks import most_open_files

log = logging.getLogger("redraft.server")

RESERVED = 96
"""For what is neither a client nor a file of a database: sockets that listen, links both ways and those who may become
one, snapshots, the log, what is opened for a moment."""
HTTP = 160
"""For an HTTP port, where there is one: its connections, and those from there to the node itself."""
DATABASES = 2
"""The log has one share of descriptors, and all images together have at least another."""
LEAST_SHARE = 4
"""However low the limit is, clients get one in so many descriptors, even if a database then gets fewer than its due."""

_TOO_MANY = "The operating system is not able to handle the specified number of clients, try with %d"


def make_room(settings: Settings, images: OpenImages) -> None:
    """Raise the soft limit to what `maxclients` and the images need, or as far as it goes, and lower both to what
    fits."""
    most = _raised_limit(_wanted(settings))
    fits = _clients_within(settings, most)
    if settings.maxclients > fits:
        log.warning(
            "the limit of %d file descriptors (ulimit -n) leaves room for %d clients: maxclients is lowered from %d to"
            " that", most, fits, settings.maxclients,
        )  # fmt: skip
        settings.maxclients = fits
    images.limit_files(_left_for_images(settings, most))
    settings.on_change("maxclients", _follower(settings, images))


def _follower(settings: Settings, images: OpenImages) -> Callable[[], None]:
    def follow() -> None:
        """CONFIG SET maxclients. Raises OptionError if so many do not fit."""
        most = _raised_limit(_wanted(settings))
        fits = _clients_within(settings, most)
        if settings.maxclients > fits:
            raise OptionError(_TOO_MANY % fits)
        images.limit_files(_left_for_images(settings, most))

    return follow


def _wanted(settings: Settings) -> int:
    return settings.maxclients + _reserved(settings, resource.RLIM_INFINITY) + MOST_OPEN * FILES_OF_AN_IMAGE


def _left_for_images(settings: Settings, limit: int) -> int:
    return most_open_files(limit) + max(0, limit - settings.maxclients - _reserved(settings, limit))


def _raised_limit(wanted: int) -> int:
    """The soft limit, raised to `wanted` if that may be, or else as far as it may."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted if soft == resource.RLIM_INFINITY else soft
    most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
    except (OSError, ValueError) as error:
        log.warning("the limit of file descriptors stays at %d: %s", soft, error)
        return soft
    return most


def _reserved(settings: Settings, limit: int) -> int:
    return RESERVED + (HTTP if settings.http_port >= 0 else 0) + DATABASES * most_open_files(limit)


def _clients_within(settings: Settings, limit: int) -> int:
    return max(limit - _reserved(settings, limit), limit // LEAST_SHARE, 1)
