"""Divides the file descriptor limit among clients, storage and peers.

Without free descriptors the node cannot flush or reach peers, so some are reserved. Like Redis,
startup raises the soft limit as far as needed and allowed, then lowers `maxclients` to fit. The remainder goes to shard
images; if it is small, images are opened on demand.
"""

from __future__ import annotations

import logging
import resource
from collections.abc import Callable

from redraft.config.scalar_types import OptionError
from redraft.config.settings import Settings
from redraft.server.system.spare_descriptors import SPARES
from redraft.storage.open_images import FILES_PER_IMAGE, MAX_OPEN, OpenImages
from redraft.storage.rocks import max_open_files

log = logging.getLogger("redraft.server")

RESERVED = 96
"""Descriptors for listeners, peer links, reserved connections, snapshots, the log file and temporary use."""
HTTP = 160
"""Descriptors for the HTTP port, if enabled: its clients and its internal connections to the node."""
HTTP_CLIENTS = 100
MIN_HTTP_SHARE = 16
"""The HTTP port keeps at least one client per this many descriptors. A client takes three while its command runs."""
DATABASES = 2
"""The log has one share of descriptors, and all images together have at least another."""
MIN_SHARE = 4
"""Clients get at least one in this many descriptors, even at the expense of the storage reserve."""

_TOO_MANY = "The operating system is not able to handle the specified number of clients, try with %d"


def apply_fd_limits(settings: Settings, images: OpenImages) -> None:
    """Raise the soft limit for `maxclients` and the images, and lower both if they still do not fit."""
    limit = _raised_limit(_wanted(settings))
    SPARES.install()
    fits = _clients_within(settings, limit)
    if settings.maxclients > fits:
        log.warning(
            "the limit of %d file descriptors (ulimit -n) allows only %d clients: maxclients is lowered from %d",
            limit, fits, settings.maxclients,
        )  # fmt: skip
        settings.maxclients = fits
    images.limit_files(_left_for_images(settings, limit))
    settings.on_change("maxclients", _maxclients_hook(settings, images))


def max_http_clients(settings: Settings) -> int:
    """Return how many connections the HTTP port may keep: fewer if the limit does not cover all reserves."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    if limit == resource.RLIM_INFINITY:
        return HTTP_CLIENTS
    lacking = _clients_within(settings, limit) + _reserved(settings, limit) - limit
    return min(HTTP_CLIENTS, max(HTTP_CLIENTS - lacking, limit // MIN_HTTP_SHARE))


def _maxclients_hook(settings: Settings, images: OpenImages) -> Callable[[], None]:
    def on_change() -> None:
        """Handle CONFIG SET maxclients. Raises OptionError if there are too few descriptors."""
        limit = _raised_limit(_wanted(settings))
        fits = _clients_within(settings, limit)
        if settings.maxclients > fits:
            raise OptionError(_TOO_MANY % fits)
        images.limit_files(_left_for_images(settings, limit))

    return on_change


def _wanted(settings: Settings) -> int:
    return settings.maxclients + _reserved(settings, resource.RLIM_INFINITY) + MAX_OPEN * FILES_PER_IMAGE


def _left_for_images(settings: Settings, limit: int) -> int:
    return max_open_files(limit) + max(0, limit - settings.maxclients - _reserved(settings, limit))


def _raised_limit(wanted: int) -> int:
    """Raise the soft limit toward `wanted` as far as allowed, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted if soft == resource.RLIM_INFINITY else soft
    limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    except (OSError, ValueError) as error:
        log.warning("could not raise the file descriptor limit above %d: %s", soft, error)
        return soft
    return limit


def _reserved(settings: Settings, limit: int) -> int:
    return RESERVED + (HTTP if settings.http_port >= 0 else 0) + DATABASES * max_open_files(limit)


def _clients_within(settings: Settings, limit: int) -> int:
    return max(limit - _reserved(settings, limit), limit // MIN_SHARE, 1)
