"""HOST:PORT, as people and nodes write it."""

from __future__ import annotations

LAST_PORT = 65535


def split_address(address: str) -> tuple[str, int]:
    """The host, without the brackets of `[HOST]:PORT`, and the port. Raises ValueError when it is none."""
    host, _, port = address.rpartition(":")
    if not host or not (port.isascii() and port.isdecimal()) or not 1 <= int(port) <= LAST_PORT:
        raise ValueError(f"'{address}' is not HOST:PORT")
    return host.removeprefix("[").removesuffix("]"), int(port)


def is_anywhere(address: str) -> bool:
    """Whether the address is a wildcard: a socket can listen on it, but other machines cannot connect to it."""
    return address.startswith(("0.0.0.0:", "[::]:"))


def is_loopback(host: str) -> bool:
    """Whether the host is a loopback address, by which a machine reaches only itself."""
    return host.startswith(("127.", "::ffff:127.")) or host in ("::1", "localhost")
