"""Builds the node's `ssl` contexts from the `tls-` options.

As in Redis 7.0, chains are verified only against the configured CAs, and host names are not checked. That includes
peers, which authenticate with the cluster secret on top of TLS. Without CAs, only `tls-auth-clients no` works.

A reload is atomic: if any file fails to load, nothing changes. Open connections keep their original context.

Not supported: `tls-ciphersuites` (see `config/options.py`) and revocation lists, which Redis does not read either.
"""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from redraft.common.certificate_dates import Validity, read_validities
from redraft.config.scalar_types import OptionError
from redraft.config.settings import Settings
from redraft.errors import UserError, reason_of

log = logging.getLogger("redraft.tls")

RELOAD_OPTIONS = (
    "tls-port", "tls-cert-file", "tls-key-file", "tls-key-file-pass",
    "tls-client-cert-file", "tls-client-key-file", "tls-client-key-file-pass",
    "tls-ca-cert-file", "tls-ca-cert-dir", "tls-auth-clients",
    "tls-protocols", "tls-ciphers", "tls-prefer-server-ciphers", "tls-dh-params-file",
)  # fmt: skip
"""Options that trigger a reload of the contexts."""

_VERSIONS = {
    "tlsv1": ssl.TLSVersion.TLSv1,
    "tlsv1.1": ssl.TLSVersion.TLSv1_1,
    "tlsv1.2": ssl.TLSVersion.TLSv1_2,
    "tlsv1.3": ssl.TLSVersion.TLSv1_3,
}
_DEFAULT_PROTOCOLS = "TLSv1.2 TLSv1.3"
_VERIFY = {"yes": ssl.CERT_REQUIRED, "optional": ssl.CERT_OPTIONAL, "no": ssl.CERT_NONE}
_REFUSED = "Unable to update TLS configuration. Check server logs."


class Contexts(NamedTuple):
    """The TLS contexts for inbound and outbound connections."""

    server: ssl.SSLContext
    peer: ssl.SSLContext | None
    """For dialing peers; None without `tls-cluster`."""
    validities: dict[str, list[Validity]]


class Certificates:
    """A node's TLS contexts, reloaded on CONFIG SET of a TLS option."""

    def __init__(self, settings: Settings) -> None:
        """Raises UserError if the options or their files are invalid."""
        self._settings = settings
        self._contexts = _read(settings)
        for name in RELOAD_OPTIONS:
            settings.on_change(name, self._reload)

    @property
    def server(self) -> ssl.SSLContext:
        """The TLS context for clients of a TLS port or of the HTTPS port."""
        assert self._contexts is not None
        return self._contexts.server

    @property
    def peer(self) -> ssl.SSLContext | None:
        """The TLS context for dialing peers; None without `tls-cluster`."""
        return self._contexts and self._contexts.peer

    def validities(self) -> dict[str, list[Validity]]:
        """The certificates as they were last loaded, by the option that names them."""
        return {} if self._contexts is None else self._contexts.validities

    def _reload(self) -> None:
        """Reload after CONFIG SET, even if the value is unchanged. On failure, keep the old contexts and raise
        OptionError."""
        try:
            self._contexts = _read(self._settings)
        except UserError as error:
            log.warning("could not reload certificates: %s", error)
            raise OptionError(_REFUSED) from error


def _read(settings: Settings) -> Contexts | None:
    """Build the contexts, or return None if TLS is off. Raises UserError."""
    if settings.tls_cluster and not (settings.tls_port or settings.gateway):
        raise UserError("tls-cluster needs a tls-port to accept connections from peers")
    if not (settings.tls_port or settings.tls_cluster or (settings.http_tls and settings.http_port >= 0)):
        return None
    has_others = bool(settings.initial_cluster or settings.join or settings.rejoin)
    if settings.tls_port and not settings.port and not settings.tls_cluster and has_others:
        raise UserError("with port 0, peers can only connect over TLS: set tls-cluster to yes on all nodes")
    return Contexts(_server(settings), peer_context(settings) if settings.tls_cluster else None, _validities(settings))


def _validities(settings: Settings) -> dict[str, list[Validity]]:
    chains = ["tls-cert-file", *(["tls-client-cert-file"] if settings.tls_cluster else [])]
    found = {name: [period for _, period in _read_files([_text(settings, name)])] for name in chains}
    if settings.tls_cluster or settings.tls_auth_clients != "no":
        found["tls-ca-cert-file"] = _authorities([settings.tls_ca_cert_file])
        if settings.tls_ca_cert_dir:  # OpenSSL reads only the names that `openssl rehash` creates
            found["tls-ca-cert-dir"] = _authorities(Path(settings.tls_ca_cert_dir).glob("[0-9a-f]" * 8 + ".[0-9]*"))
    return {name: periods for name, periods in found.items() if periods}


def _authorities(paths: Iterable[str | Path]) -> list[Validity]:
    """Read CA certificates. A renewed one supersedes the others with its subject."""
    return [*dict(sorted(_read_files(paths), key=lambda each: each[1].not_after)).values()]


def _read_files(paths: Iterable[str | Path]) -> list[tuple[bytes, Validity]]:
    found = []
    for path in [each for each in paths if each]:
        with suppress(OSError):  # such as a dangling link, which OpenSSL skips too
            found += read_validities(Path(path).read_bytes())
    return found


def _server(settings: Settings) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _choose_protocols(context, settings)
    _load_pair(context, settings, "tls-cert-file", "tls-key-file")
    context.verify_mode = _VERIFY[settings.tls_auth_clients]
    if settings.tls_auth_clients != "no":
        _load_cas(context, settings, "unless tls-auth-clients is no")
    if settings.tls_prefer_server_ciphers:
        context.options |= ssl.OP_CIPHER_SERVER_PREFERENCE
    else:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    if settings.tls_dh_params_file:
        _check_readable("tls-dh-params-file", settings.tls_dh_params_file)
        try:
            context.load_dh_params(settings.tls_dh_params_file)
        except (OSError, ValueError) as error:
            raise _load_error("tls-dh-params-file", settings.tls_dh_params_file, "parameters", error) from error
    return context


def peer_context(settings: Settings) -> ssl.SSLContext:
    """Build the TLS context for dialing peers. Raises UserError."""
    return _client(settings, "when tls-cluster is yes", needs_certificate=True)


def source_context(settings: Settings) -> ssl.SSLContext:
    """Build the TLS context for dialing another cluster. Raises UserError."""
    return _client(settings, "for a rediss:// address", needs_certificate=False)


def _client(settings: Settings, purpose: str, *, needs_certificate: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    _choose_protocols(context, settings)
    if settings.tls_client_cert_file:
        _load_pair(context, settings, "tls-client-cert-file", "tls-client-key-file")
    elif needs_certificate or settings.tls_cert_file:
        _load_pair(context, settings, "tls-cert-file", "tls-key-file")
    _load_cas(context, settings, purpose)
    return context


def peer_options(settings: Settings) -> dict[str, Any]:
    """Export the TLS options that a sidecar process needs to dial peers, as bytes: a path need not be UTF-8."""
    return {name: os.fsencode(value) for name, value in settings.get(map(str.encode, RELOAD_OPTIONS))}


def peer_context_of(options: dict[str, Any]) -> ssl.SSLContext:
    """Build a `peer_context` in a sidecar from the result of `peer_options`. Raises UserError."""
    return peer_context(Settings(**options))


def _choose_protocols(context: ssl.SSLContext, settings: Settings) -> None:
    words = (settings.tls_protocols or _DEFAULT_PROTOCOLS).lower().split()
    if not words or not set(words) <= _VERSIONS.keys():
        raise UserError("tls-protocols: use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and 'TLSv1.3'")
    order = list(_VERSIONS)
    chosen = sorted(map(order.index, set(words)))
    if chosen[-1] - chosen[0] >= len(chosen):
        raise UserError(f"tls-protocols: '{settings.tls_protocols}' is not a contiguous range of versions")
    context.minimum_version = _VERSIONS[order[chosen[0]]]
    context.maximum_version = _VERSIONS[order[chosen[-1]]]
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    if settings.tls_ciphers:
        try:
            context.set_ciphers(settings.tls_ciphers)
        except (ssl.SSLError, ValueError) as error:
            raise UserError(f"tls-ciphers: OpenSSL finds no cipher in {settings.tls_ciphers!r}") from error


def _load_pair(context: ssl.SSLContext, settings: Settings, certificate: str, key: str) -> None:
    """Load a certificate and its key; `certificate` and `key` are option names. Raises UserError."""
    certificate_path, key_path = _text(settings, certificate), _text(settings, key)
    for name, path in ((certificate, certificate_path), (key, key_path)):
        if not path:
            raise UserError(f"TLS needs a {name}")
        _check_readable(name, path)
    password = getattr(settings, f"{key}-pass".replace("-", "_"))
    try:
        # Always pass a password, or OpenSSL would prompt on the terminal.
        context.load_cert_chain(certificate_path, key_path, lambda: password)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise UserError(f"{key}: '{key_path}' is not the key of the certificate in '{certificate_path}'") from error
        raise UserError(
            f"{certificate} '{certificate_path}' and {key} '{key_path}' are not a certificate and its key "
            f"in PEM, or the password is wrong ({_reason(error)})"
        ) from error
    except (OSError, ValueError) as error:
        raise _load_error(key, key_path, "a key", error) from error


def _load_cas(context: ssl.SSLContext, settings: Settings, when: str) -> None:
    file, directory = settings.tls_ca_cert_file, settings.tls_ca_cert_dir
    if not (file or directory):
        raise UserError(f"TLS needs a tls-ca-cert-file or a tls-ca-cert-dir {when}")
    if file:
        _check_readable("tls-ca-cert-file", file)
    if directory and not os.path.isdir(directory):
        raise UserError(f"tls-ca-cert-dir: '{directory}' is not a directory")
    try:
        context.load_verify_locations(file or None, directory or None)
    except OSError as error:
        raise _load_error("tls-ca-cert-file", file, "certificates in PEM", error) from error


def _check_readable(name: str, path: str) -> None:
    """Raise UserError if a file is unreadable. OpenSSL's own error does not name the file."""
    try:
        Path(path).read_bytes()
    except (OSError, ValueError) as error:
        raise UserError(f"{name}: '{path}' cannot be read: {_reason(error)}") from error


def _text(settings: Settings, name: str) -> str:
    return str(getattr(settings, name.replace("-", "_")))


def _load_error(name: str, path: str, wanted: str, error: Exception) -> UserError:
    return UserError(f"{name}: cannot load {wanted} from '{path}' ({_reason(error)})")


def _reason(error: Exception) -> str:
    """The error's reason, without the codes that Python puts around it."""
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.replace("_", " ").lower()
    return reason_of(error)
