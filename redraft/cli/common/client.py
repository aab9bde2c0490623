"""The blocking client that the subcommands use, and its connection options.

Given several addresses, the client uses the first reachable node and reports the skipped ones on standard error.
"""

from __future__ import annotations

import argparse
import getpass
import os
import select
import socket
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple, Protocol

from redraft.cli.common.redis_cli_flags import ADDRESS_FLAG, PASSWORD_HINT, PASSWORD_VARIABLE
from redraft.common.addresses import is_url, parse_endpoints, socket_path, split_address, with_port
from redraft.error_codes import DISK_HUNG
from redraft.errors import EXIT_REFUSED, EXIT_UNREACHABLE, EXIT_USAGE, MESSAGE_SEPARATOR, UserError
from redraft.node.transport.login import LOGIN, login_proof
from redraft.resp.client import NOTHING, BadReplyError, ErrorReply, ReplyReader
from redraft.shard.entry import pack
from redraft.slots import SlotRanges, ranges_of

TIMEOUT_SECONDS = 30.0
PROBE_TIMEOUT_SECONDS = 2.0
"""The timeout for a node that may be down, if there are others to try."""
PROGRESS_SECONDS = 0.2
"""The interval at which `on_wait` is called while a reply is awaited."""
MAX_FAILOVERS = 3
"""Stop retrying a command after this many nodes have failed during it: the command may be the cause."""
USER_VARIABLE = "REDRAFT_USER"
USER_HINT = f"for a named user, set {USER_VARIABLE} or use --user"


class RefusedError(UserError):
    """The node sent an error reply."""


class MismatchError(UserError):
    """The peer is reachable, but a certificate was rejected or it uses another protocol. Retrying does not help."""


class UnresolvedError(UserError):
    """None of the host names that were tried can be resolved."""


@contextmanager
def hide_unresolved() -> Iterator[None]:
    """Keep an unresolvable value of -a out of the error message, since redis-cli users put their password there."""
    try:
        yield
    except UnresolvedError as error:
        raise UserError(
            f"no node answers: the host name cannot be resolved ({PASSWORD_HINT})", exit_code=error.exit_code
        ) from None


def _unreachable_error(text: str, cause: Exception) -> UserError:
    """The error for a connection that has failed."""
    if isinstance(cause, socket.gaierror):
        return UnresolvedError(text, exit_code=EXIT_UNREACHABLE)
    is_disconnect = isinstance(cause, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError)
    is_mismatch = isinstance(cause, ssl.SSLError | BadReplyError) and not is_disconnect
    return (MismatchError if is_mismatch else UserError)(text, exit_code=EXIT_UNREACHABLE)


class TlsProvider(Protocol):
    """A source of client TLS contexts."""

    def context(self) -> ssl.SSLContext:
        """Build the TLS context. Raises UserError."""


class Tls(NamedTuple):
    """TLS settings as paths of PEM files; an empty path means none."""

    ca: str = ""
    """The CAs to trust; as in redis-cli, the host name is then not verified. If empty, the system's CAs are trusted and
    the host name is verified, since public CAs issue certificates to anyone."""
    certificate: str = ""
    key: str = ""

    def context(self) -> ssl.SSLContext:
        """Build the TLS context. Raises UserError."""
        try:
            context = context_for(self.ca or None)
            context.check_hostname = not self.ca
            if self.certificate:
                context.load_cert_chain(self.certificate, self.key or None)
        except OSError as error:
            names = " ".join(filter(None, self))
            raise UserError(
                f"{names}: cannot be used for TLS: {error.strerror or error}", exit_code=EXIT_USAGE
            ) from error
        return context


def context_for(ca: str | os.PathLike[str] | None) -> ssl.SSLContext:
    """A client TLS context that trusts the CAs in the file `ca`, or the system's if it is None.

    Strict X.509 checking, the default since Python 3.13, is disabled: it rejects certificates from `openssl req -x509`,
    which Redis clients accept, and many Kubernetes CAs. Raises OSError.
    """
    context = ssl.create_default_context(cafile=ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


@dataclass(frozen=True)
class Credentials:
    """How a client logs in. Where a string is accepted instead, it is the default user's password."""

    user: str = ""
    password: str = field(default="", repr=False)
    node_key: bytes = field(default=b"", repr=False)
    """For a node's sidecar: the key of `node.transport.login`, which is tried first."""

    @classmethod
    def of(cls, given: Credentials | str) -> Credentials:
        """Convert a bare password."""
        return cls(password=given) if isinstance(given, str) else given


def _connect_unix(path: str, timeout: float) -> socket.socket:
    """Connect to a Unix socket. Raises OSError."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.settimeout(timeout)
        connection.connect(path)
    except OSError:
        connection.close()
        raise
    return connection


class NodeClient:
    """A connection to a node; a context manager."""

    def __init__(
        self,
        address: str,
        credentials: Credentials | str = "",
        tls: TlsProvider | None = None,
        timeout: float = TIMEOUT_SECONDS,
    ) -> None:
        """Connect to `HOST:PORT` or `unix://PATH`. As in Redis, a Unix socket never uses TLS. Raises UserError."""
        path = socket_path(address)
        try:
            host, port = ("", 0) if path else split_address(address)
        except ValueError as error:
            raise UserError(str(error), exit_code=EXIT_USAGE) from None
        self.address = address
        """The address that this client connected to."""
        self._reader = ReplyReader()
        context = None if tls is None or path else tls.context()
        self._is_encrypted, self._is_answered = context is not None, False
        try:
            self._socket = _connect_unix(path, timeout) if path else socket.create_connection((host, port), timeout)
            if context is not None:
                self._socket = context.wrap_socket(self._socket, server_hostname=host)
        except UnicodeError as error:
            raise UnresolvedError(f"'{host}' is not a valid host name", exit_code=EXIT_USAGE) from error
        except OSError as error:
            raise _unreachable_error(f"no node answers at {address}: {error.strerror or error}", error) from error
        self.credentials = Credentials.of(credentials)
        """They are valid at all nodes of the cluster."""
        try:
            self.log_in()
        except BaseException:
            self.close()
            raise

    def log_in(self) -> None:
        """Authenticate with `credentials`. A named user never continues as the default user. Raises UserError."""
        user, password = self.credentials.user, self.credentials.password
        if key := self.credentials.node_key:
            with suppress(RefusedError):  # older versions take only the password
                self(*LOGIN, login_proof(key, self(*LOGIN)))
                return
        if password or user not in ("", "default"):
            try:
                self("AUTH", *([user] if user else []), password)
            except RefusedError as error:
                if "without any password configured" not in str(error):
                    raise

    def __call__(self, *words: str | bytes, on_wait: Callable[[], None] | None = None) -> Any:
        """Send a command and return its reply, calling `on_wait` periodically while waiting. Raises RefusedError,
        UserError."""
        self.send(
            pack(tuple(word if isinstance(word, bytes) else word.encode(errors="surrogateescape") for word in words))
        )
        began = time.monotonic()
        while on_wait is not None and not select.select([self._socket], [], [], PROGRESS_SECONDS)[0]:
            if time.monotonic() - began > (self._socket.gettimeout() or TIMEOUT_SECONDS):
                raise self._connection_error(TimeoutError("timed out"))
            on_wait()
        reply = self.read()
        if isinstance(reply, ErrorReply):
            raise RefusedError(str(reply), exit_code=EXIT_REFUSED)
        return reply

    def send(self, data: bytes) -> None:
        """Send commands whose replies are read later. Raises UserError."""
        try:
            self._socket.sendall(data)
        except OSError as error:
            raise self._connection_error(error) from error

    def read(self) -> Any:
        """Read the next reply. An error reply is returned, not raised. Raises UserError."""
        try:
            while (reply := self._reader.next()) is NOTHING:
                data = self._socket.recv(1 << 16)
                if not data:
                    hint = "" if self._is_answered or self._is_encrypted else "; if that is a tls-port, use --tls"
                    raise UserError(f"{self.address} has closed the connection{hint}", exit_code=EXIT_UNREACHABLE)
                self._is_answered = True
                self._reader.feed(data)
        except (OSError, BadReplyError) as error:
            raise self._connection_error(error) from error
        if isinstance(reply, ErrorReply) and str(reply) == DISK_HUNG:
            raise UserError(f"{self.address} does not answer: its disk does not respond", exit_code=EXIT_UNREACHABLE)
        return reply

    def _connection_error(self, error: Exception) -> UserError:
        return _unreachable_error(f"{self.address} does not answer: {error}", error)

    def wait(self, seconds: float) -> None:
        """Set the timeout for subsequent replies."""
        self._socket.settimeout(seconds)

    def detach(self) -> socket.socket:
        """Hand the socket over to a caller that pipelines commands."""
        return self._socket

    def __enter__(self) -> NodeClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()


class NodeAddresses(argparse.Action):
    """Stores addresses or URLs as comma-separated HOST:PORT, which is safe to print. A URL's scheme and credentials go
    to the options of `add_access_options`; an explicit --user or --password takes precedence. An option with a
    single value also takes `unix://PATH`."""

    def __call__(
        self, parser: argparse.ArgumentParser, options: argparse.Namespace, values: Any, flag: str | None = None
    ) -> None:
        """Store the option's value. Raises UserError."""
        if isinstance(values, str) and socket_path(values):
            if "," in values or "@" in values or "?" in values:
                raise UserError("a socket's address must be a plain path, without , @ or ?", exit_code=EXIT_USAGE)
            setattr(options, self.dest, values)
            return
        try:
            self._store(options, [values] if isinstance(values, str) else values)
        except ValueError as error:
            if flag == "-a" and not any(map(is_url, values.split(","))):
                raise UserError(
                    f"the value of -a is not HOST:PORT or a redis:// URL ({PASSWORD_HINT})", exit_code=EXIT_USAGE
                ) from None
            raise UserError(str(error), exit_code=EXIT_USAGE) from None

    def _store(self, options: argparse.Namespace, words: list[str]) -> None:
        endpoints = [endpoint for word in words for endpoint in parse_endpoints(word)]
        credentials = [endpoint.credentials() for endpoint in endpoints]
        passwords = {password for _, password in credentials if password}
        uses_tls = {endpoint.tls for endpoint in endpoints if endpoint.tls is not None}
        if len(passwords) > 1 or len(uses_tls) > 1:
            raise ValueError("the URLs of one cluster must have the same scheme and password")
        users = {user for user, _ in credentials if user}
        if len(users) > 1:
            raise ValueError("the URLs of one cluster must have the same user")
        if any(endpoint.database for endpoint in endpoints):
            raise ValueError("a node's address cannot select a database; remove the number from the end of the URL")
        setattr(options, self.dest, ",".join(endpoint.address for endpoint in endpoints))
        options.tls = options.tls or any(uses_tls)
        options.user = options.user or next(iter(users), "")
        options.password = options.password or next(iter(passwords), "")


def add_node_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that name the nodes to connect to, and those of `add_access_options`."""
    parser.add_argument(
        ADDRESS_FLAG, "-a", action=NodeAddresses, default="127.0.0.1", metavar="HOST[:PORT]",
        help="any node, also as a redis://, rediss:// or unix:// URL; of a comma-separated list, the first that answers"
        " is used; redis-cli's -h HOST, -p PORT, -s SOCKET and -u URL work instead",
    )  # fmt: skip
    add_access_options(parser)


def add_access_options(parser: argparse._ActionsContainer) -> None:
    """Add the options for the credentials and for TLS."""
    parser.add_argument("--user", default="", help=f"the ACL user (default: {USER_VARIABLE}, or the default user)")
    help_text = f"the AUTH password; prefer setting {PASSWORD_VARIABLE} or typing it at the prompt"
    parser.add_argument("--password", default="", help=help_text)
    parser.add_argument("--tls", action="store_true", help="connect with TLS")
    parser.add_argument("--cacert", default="", metavar="FILE", help="trusted CA certificates (default: the system's)")
    parser.add_argument("--cert", default="", metavar="FILE", help="the client certificate")
    parser.add_argument("--key", default="", metavar="FILE", help="the client certificate's private key")


def credentials_of(options: argparse.Namespace) -> Credentials:
    """The credentials from the command line and the environment."""
    return Credentials(
        options.user or os.environ.get(USER_VARIABLE, ""), options.password or os.environ.get(PASSWORD_VARIABLE, "")
    )


def tls_of(parser: argparse.ArgumentParser, options: argparse.Namespace) -> Tls | None:
    """The TLS settings from the command line; None for plaintext."""
    if options.tls:
        if options.key and not options.cert:
            parser.error("--key needs --cert")
        return Tls(options.cacert, options.cert, options.key)
    if options.cacert or options.cert or options.key:
        parser.error("--cacert, --cert and --key need --tls")
    return None


def _listed(addresses: str) -> list[str]:
    return [address if socket_path(address) else with_port(address.strip()) for address in addresses.split(",")]


def connect_any(
    addresses: str,
    credentials: Credentials | str,
    tls: TlsProvider | None,
    reported: set[str] | None = None,
    check: Callable[[NodeClient], None] = lambda _: None,
    timeout_seconds: float = TIMEOUT_SECONDS,
) -> NodeClient:
    """Connect to the first reachable node in a comma-separated list of `HOST[:PORT]`.

    Skipped nodes are reported on standard error, unless the message is already in `reported`. A missing password
    is read from the environment, or prompted for if the node requires one. `check` may reject a node as unreachable.
    `timeout_seconds` limits the wait for a sole address, and for later replies. Raises UserError.
    """
    each = _listed(addresses)
    credentials = Credentials.of(credentials)
    credentials = replace(credentials, password=credentials.password or os.environ.get(PASSWORD_VARIABLE, ""))
    dead = []
    for address in each:
        try:
            node = NodeClient(address, "", tls, timeout_seconds if len(each) == 1 else PROBE_TIMEOUT_SECONDS)
            try:
                _handshake(node, credentials)
                check(node)
            except BaseException:
                node.close()
                raise
        except RefusedError:
            raise
        except UserError as error:
            if error.exit_code != EXIT_UNREACHABLE or len(each) == 1:
                raise
            dead.append(error)
            continue
        reported = set() if reported is None else reported
        for text in map(str, dead):
            if text not in reported:
                print(f"redraft: {text}", file=sys.stderr)
        reported |= {*map(str, dead)}
        node.wait(timeout_seconds)
        return node
    kind = UnresolvedError if all(isinstance(error, UnresolvedError) for error in dead) else UserError
    raise kind(MESSAGE_SEPARATOR.join(map(str, dead)), exit_code=EXIT_UNREACHABLE)


class Connector:
    """Opens connections to the nodes given by the user, falling back to the other members of their cluster. It prompts
    for the password once, and reports each unreachable node once."""

    def __init__(
        self, addresses: str, credentials: Credentials | str, tls: TlsProvider | None, *, needs_member: bool = False
    ) -> None:
        """With `needs_member`, an address of a gateway stands for the members of its cluster."""
        self.addresses = addresses
        self._needs_member = needs_member
        self.timeout_seconds = TIMEOUT_SECONDS
        self._credentials = credentials
        self._tls = tls
        self._reported: set[str] = set()
        self._others: list[str] = []
        """The addresses of all members, as of the last connection."""
        self._incarnations: set[str] = set()
        self._skips_named = False

    def __call__(self, address: str = "") -> NodeClient:
        """Connect to `address`, or by default to any reachable node. Raises UserError."""
        named = [] if self._skips_named else _listed(self.addresses)
        others = [each for each in self._others if each not in named]
        with nullcontext() if address or self._others else hide_unresolved():
            addresses = address or ",".join(named + others)
            node = connect_any(
                addresses, self._credentials, self._tls, self._reported, self._require_member, self.timeout_seconds
            )
        self._credentials = node.credentials
        if not address:
            with suppress(RefusedError):
                self._others, self._incarnations = _read_members(node)
            if self._needs_member and self.bypass_gateway(node):
                node.close()
                return self()
        return node

    def bypass_gateway(self, node: NodeClient) -> bool:
        """If `node` is a gateway, connect to its members from now on, and return True. Raises UserError."""
        if self._skips_named or not self._others:
            return False
        with suppress(RefusedError):
            self._skips_named = "gateway-problem" in pairs(node("REDRAFT", "STATUS"))
        return self._skips_named

    def _require_member(self, node: NodeClient) -> None:
        """Raise UserError if an announced address leads to another server, as it may behind a tunnel."""
        if not self._others or node.address in _listed(self.addresses):
            return
        try:
            _, incarnations = _read_members(node)
        except RefusedError as error:
            raise UserError(
                f"cannot confirm that {node.address} belongs to the cluster: {error}", exit_code=EXIT_UNREACHABLE
            ) from error
        if incarnations and self._incarnations and incarnations.isdisjoint(self._incarnations):
            raise UserError(f"{node.address} belongs to another cluster", exit_code=EXIT_UNREACHABLE)


def _read_members(node: NodeClient) -> tuple[list[str], set[str]]:
    """The addresses and incarnations that the members have announced. Raises RefusedError, UserError."""
    nodes = maps(pairs(node("REDRAFT", "TABLE"))["nodes"])
    return [each["address"] for each in nodes if each["address"]], {each["incarnation"] for each in nodes} - {""}


class CommandSender(Protocol):
    """A node or a cluster that answers commands."""

    def __call__(self, *words: str | bytes, on_wait: Callable[[], None] | None = None) -> Any:
        """Send a command, and return its reply. Raises RefusedError, UserError."""


class FailoverClient:
    """A cluster client with failover; a context manager. If a node fails before it replies, the command is retried on
    another, so use this only for idempotent commands."""

    def __init__(self, connector: Connector, *, bypasses_gateway: bool = False) -> None:
        """Connect. With `bypasses_gateway`, a command that a gateway refuses goes to a member. Raises UserError."""
        self._bypasses_gateway = bypasses_gateway
        self._connector = connector
        self._node = connector()
        self.has_retried = False
        """Whether a command was retried after the failure of a node that may have executed it."""

    def __call__(self, *words: str | bytes, on_wait: Callable[[], None] | None = None) -> Any:
        """Send a command to any node that answers, and return the reply. Raises RefusedError, UserError."""
        lost = 0
        while True:
            try:
                return self._node(*words, on_wait=on_wait)
            except UserError as error:
                may_bypass = self._bypasses_gateway and isinstance(error, RefusedError)
                if may_bypass and self._connector.bypass_gateway(self._node):
                    self._node.close()
                    self._node = self._connector()
                    continue
                lost += 1
                if error.exit_code != EXIT_UNREACHABLE or lost == MAX_FAILOVERS:
                    raise
                print(f"redraft: {error}; retrying on another node", file=sys.stderr)
            self.has_retried = True
            self._node.close()
            self._node = self._connector()

    def __enter__(self) -> FailoverClient:
        return self

    def __exit__(self, *_: object) -> None:
        self._node.close()


def _handshake(node: NodeClient, credentials: Credentials) -> None:
    """Ping the node, authenticate if required, and ask it to proxy commands instead of redirecting them."""
    node.credentials = credentials
    try:
        node.log_in()
    except RefusedError as error:
        if credentials.password or "WRONGPASS" not in str(error):
            raise
        _authenticate(node, error)
    while refusal := _login_required(node):
        if node.credentials.password:  # AUTH reported that the default user has no password, so it must be off
            raise RefusedError(f"{refusal} The default user is disabled; {USER_HINT}", exit_code=EXIT_REFUSED)
        _authenticate(node, refusal)
    with suppress(RefusedError):  # unsupported by Redis and older releases
        node("CLIENT", "REDIRECT", "PROXY")
        node("CLIENT", "ON-UNKNOWN-OUTCOME", "ERROR")  # a missing leader must not look like a failed node


def _login_required(node: NodeClient) -> RefusedError | None:
    """Ping the node and return its NOAUTH error, if any. Other error replies still show that the node is up."""
    try:
        node("PING")
    except RefusedError as error:
        if "NOAUTH" in str(error):
            return error
    return None


def _authenticate(node: NodeClient, error: RefusedError) -> None:
    try:
        password = getpass.getpass("Password: ") if sys.stdin.isatty() else ""
    except EOFError:
        password = ""
    if not password:
        hint = "" if node.credentials.user else f"; {USER_HINT}"
        raise RefusedError(
            f"{error} Set {PASSWORD_VARIABLE}, or use --password{hint}", exit_code=EXIT_REFUSED
        ) from error
    node.credentials = replace(node.credentials, password=password)
    node.log_in()


def pairs(flat: list[Any]) -> dict[str, Any]:
    """Convert a flat RESP2 map to a dict, decoding its strings."""
    values = [value.decode() if isinstance(value, bytes) else value for value in flat[1::2]]
    return dict(zip([key.decode() for key in flat[::2]], values, strict=True))


def maps(flat: list[Any]) -> list[dict[str, Any]]:
    """Convert an array of flat RESP2 maps to dicts."""
    return [pairs(each) for each in flat]


def read_ranges(words: list[bytes]) -> SlotRanges:
    """Parse slot ranges from a node's reply, such as `0-4095` or `7,9-11`."""
    parts = [part.partition(b"-") for word in words for part in word.split(b",") if part]
    return ranges_of(slot for first, _, last in parts for slot in range(int(first), int(last or first) + 1))
