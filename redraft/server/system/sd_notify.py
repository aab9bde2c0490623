"""Telling systemd how the server is (sd_notify): when it is ready, that it lives, and that it stops.

A service of Type=notify names a socket in the environment. Where there is none, nobody is told.
"""

from __future__ import annotations

import logging
import os
import socket

log = logging.getLogger("redraft.server")

SOCKET_VARIABLE = "NOTIFY_SOCKET"


def tell(state: str) -> None:
    """Send systemd a state such as `READY=1`."""
    path = os.environ.get(SOCKET_VARIABLE, "")
    if not path:
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as notify:
            notify.sendto(state.encode(), f"\0{path[1:]}" if path.startswith("@") else path)
    except OSError as error:
        log.debug("systemd is not told that %s: %s", state, error)
