"""Test CAs and valid or invalid certificates, generated for each run."""

from __future__ import annotations

import datetime
from pathlib import Path

import trustme

HOST = "127.0.0.1"


class Authority:
    """A CA with its files in a directory."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._ca = trustme.CA()
        self.path = directory / "ca.crt"
        self._ca.cert_pem.write_to_path(str(self.path))

    def issue(self, name: str, *hosts: str, expired: bool = False) -> tuple[Path, Path]:
        """Write a certificate chain to `name`.crt and its key to `name`.key."""
        past = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
        leaf = self._ca.issue_cert(*(hosts or (HOST, "localhost")), not_after=past if expired else None)
        certificate, key = self._directory / f"{name}.crt", self._directory / f"{name}.key"
        certificate.write_bytes(b"".join(blob.bytes() for blob in leaf.cert_chain_pems))
        leaf.private_key_pem.write_to_path(str(key))
        return certificate, key

    def options(self, name: str = "node", *more: str) -> list[str]:
        """Server arguments that present a new certificate and trust this CA."""
        certificate, key = self.issue(name)
        files = ["--tls-cert-file", str(certificate), "--tls-key-file", str(key)]
        return [*files, "--tls-ca-cert-file", str(self.path), *more]

    def client_options(self) -> dict[str, object]:
        """redis-py arguments that trust this CA and present a certificate signed by it."""
        certificate, key = self.issue("client")
        return {
            "ssl": True, "ssl_ca_certs": str(self.path), "ssl_certfile": str(certificate), "ssl_keyfile": str(key),
        }  # fmt: skip
