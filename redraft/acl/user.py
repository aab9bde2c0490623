"""A user: a name, password hashes and permissions."""

from __future__ import annotations

import hashlib
import hmac
from dataclasses import dataclass, field

from redraft.acl.permissions import Permissions
from redraft.acl.selector import EVERYTHING, Selector

DEFAULT_USER = b"default"
NODE_USER_NAME = b"(node)"
"""Reserved for a node's own clients."""


def hash_password(password: bytes) -> bytes:
    """The hexadecimal SHA-256 digest that represents a password."""
    return hashlib.sha256(password).hexdigest().encode()


@dataclass(frozen=True, slots=True)
class User:
    """An immutable user; `rules.apply_rules` returns a changed copy."""

    name: bytes
    permissions: Permissions
    enabled: bool = False
    nopass: bool = False
    """Whether any password is accepted."""
    passwords: tuple[bytes, ...] = field(default=(), repr=False)
    """Results of `hash_password`."""
    payload_flag: bytes = b""
    """`sanitize-payload`, `skip-sanitize-payload` or empty. Only reported: RESTORE always validates its payload."""

    @property
    def is_anonymous(self) -> bool:
        """Whether anyone can log in as this user."""
        return self.enabled and self.nopass

    def accepts(self, password: bytes) -> bool:
        """Whether the user may log in with this password."""
        digest = hash_password(password)
        return self.enabled and (self.nopass or any(hmac.compare_digest(digest, each) for each in self.passwords))

    def flags(self) -> list[bytes]:
        """The flags that ACL GETUSER shows."""
        flags = [b"on" if self.enabled else b"off", b"nopass" if self.nopass else b"", self.payload_flag]
        return [flag for flag in flags if flag]

    def describe(self) -> bytes:
        """The canonical rules, with hashed passwords, from which `rules.parse_user` recreates the user."""
        return b" ".join([*self.flags(), *(b"#" + each for each in self.passwords), self.permissions.text])

    def line(self) -> bytes:
        """The user's line in ACL LIST and in an ACL file."""
        return b"user %b %b" % (self.name, self.describe())


def new_user(name: bytes, *, all_channels: bool = False) -> User:
    """A disabled user without commands or keys. `all_channels` is `acl-pubsub-default`."""
    return User(name, Permissions(Selector(all_channels=all_channels)))


def default_user(password: bytes = b"") -> User:
    """The unrestricted default user, with `requirepass` as its password."""
    passwords = (hash_password(password),) if password else ()
    return User(DEFAULT_USER, Permissions(EVERYTHING), enabled=True, nopass=not password, passwords=passwords)
