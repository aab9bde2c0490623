"""Sends readiness, watchdog and stop notifications to systemd (sd_notify).

Does nothing unless NOTIFY_SOCKET is set, as it is for a Type=notify service.
"""

from __future__ import annotations

import logging
import os
import socket

log = logging.getLogger("redraft.server")

SOCKET_VARIABLE = "NOTIFY_SOCKET"


def notify(state: str) -> None:
    """Send systemd a state such as `READY=1`. A busy systemd must not stall the node, so only that one waits."""
    path = os.environ.get(SOCKET_VARIABLE, "")
    if not path:
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as notify:
            notify.setblocking(state == "READY=1")
            notify.sendto(state.encode(), f"\0{path[1:]}" if path.startswith("@") else path)
    except OSError as error:
        log.debug("could not send %s to systemd: %s", state, error)
