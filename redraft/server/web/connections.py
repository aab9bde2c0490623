"""The in-process connections over which HTTP requests execute commands.

Commands take the normal client path, so the user's rights are enforced there. A connection is authenticated for each
use. One that failed, or was abandoned with replies pending, is not reused.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import trio

from redraft.acl.user import User
from redraft.http.view import Ask, UnavailableError
from redraft.node.node import Node
from redraft.node.sessions.census import HTTP_CLIENT_ADDRESS
from redraft.node.sessions.session import Session
from redraft.server.net.acceptor import Acceptor
from redraft.server.net.resp_client import Client, StepError, open_in_process

MAX_CONCURRENT = 16
"""Maximum concurrent requests to the node; the rest are queued."""
REPLY_TIMEOUT_SECONDS = 20.0
"""Command timeout. A node without a leader returns an error sooner."""


class ConnectionPool:
    """A pool of RESP3 connections to the local node."""

    def __init__(self, node: Node, acceptor: Acceptor) -> None:
        self._node = node
        self._acceptor = acceptor
        self._semaphore = trio.Semaphore(MAX_CONCURRENT)
        self._idle: list[tuple[Client, Session]] = []

    @asynccontextmanager
    async def connection(self, find_user: Callable[[], User], database: int, *, reuse: bool) -> AsyncIterator[Ask]:
        """Lend a connection in a database. The user is looked up once a connection is free, since it may change during
        the wait. Raises UnavailableError."""
        async with self._semaphore:
            user = find_user()
            client, session = self._take() if reuse else self._connect()
            is_reusable = False
            try:
                self._node.policy.access.log_in(session, user)
                session.database = database
                yield client.ask
                is_reusable = reuse and not session.reads_stale  # READWRITE may have been denied
            except StepError as error:
                raise UnavailableError(self._explain(error)) from error
            finally:
                if is_reusable:
                    self._idle.append((client, session))
                else:
                    client.close()

    def close(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop()[0].close()

    def _take(self) -> tuple[Client, Session]:
        while self._idle:
            client, session = self._idle.pop()
            if client.is_open() and not session.close_after_reply:
                return client, session
            client.close()
        return self._connect()

    def _connect(self) -> tuple[Client, Session]:
        try:
            stream, session = open_in_process(self._acceptor, HTTP_CLIENT_ADDRESS)
        except OSError as error:
            raise UnavailableError(f"cannot open a connection to the node: {error.strerror}") from error
        session.set_protocol(3)
        return Client(stream, REPLY_TIMEOUT_SECONDS), session

    def _explain(self, error: StepError) -> str:
        if not error.timed_out:
            return "the node closed the connection or sent an unreadable reply; a write may have been applied"
        cause = " because of CLIENT PAUSE" if self._node.clients.pause.is_active else ""
        return f"the node did not answer in time{cause}; a write may have been applied"
