"""Carries a client's permissions to the leader, which checks the commands that its scripts call.

They travel in the request because the leader's copy of the users may lag behind that of the client's node.
"""

from __future__ import annotations

from functools import lru_cache

from redraft.acl.permissions import Permissions
from redraft.acl.rules import RuleError, parse_user
from redraft.acl.user import DEFAULT_USER
from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.levels import USERS
from redraft.node.admission.access_control import AccessControl
from redraft.node.dispatch.forward_request import INTERNAL, ForwardedRequest
from redraft.node.sessions.session import Session
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Request
from redraft.shard.entry import pack_all

_REFUSAL = [
    b"EVAL_RO",
    b"return {err='NOPERM the leader cannot check this user until all nodes are upgraded (feature level %d)'}" % USERS,
    b"0",
]


def with_rights(table: CommandTable, request: ForwardedRequest, packed: bytes) -> tuple[bytes, bytes]:
    """The encoded commands of a request, and the rules to send with them. A leader of an older version would ignore the
    user, so below level `USERS` each call that depends on it is replaced by one that fails."""
    session = request.session
    if table.level < USERS and request.kind is not INTERNAL:
        calls = [_REFUSAL if _needs_user(session, table.lookup_forwarded(argv)) else argv for argv in request.commands]
        return pack_all(calls), b""
    return packed, b"" if session.permissions is None else session.permissions.text


def _needs_user(session: Session, command: Command) -> bool:
    if command.is_scripting:
        return command.has_keys and session.permissions is not None
    return command.is_speculative and (session.permissions is not None or session.user != DEFAULT_USER)


def adopt_rights(access: AccessControl, proxy: Session, request: Request) -> None:
    """Give a proxy session the user and the permissions of a request. Raises FrameError."""
    if proxy.origin is not None and proxy.user != request.user:
        proxy.origin = proxy.origin._replace(user=request.user)
    access.assign(proxy, request.user, _parse(request.permissions) if request.permissions else None)


@lru_cache(maxsize=1024)
def _parse(text: bytes) -> Permissions:
    try:
        return parse_user(b"", text).permissions
    except RuleError as error:
        raise FrameError(f"forwarded request has invalid ACL rules: {error.reason}") from None
