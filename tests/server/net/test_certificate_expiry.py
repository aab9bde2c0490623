"""Which certificates count as expiring."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme

from redraft.common.certificate_dates import Validity, expiry_warnings, read_validities
from redraft.config.settings import Settings
from redraft.server.net.certificates import Certificates
from support.certificates import Authority

NOW = datetime(2025, 1, 1, tzinfo=UTC).timestamp()


@pytest.mark.parametrize("year", [1999, 2049, 2050, 9999])
def test_dates_are_read_in_both_formats_and_damaged_certificates_are_skipped(year: int) -> None:
    start, end = datetime(1960, 1, 2, tzinfo=UTC), datetime(year, 12, 31, 23, 59, 59, tzinfo=UTC)
    pem = trustme.CA().issue_cert("node", not_before=start, not_after=end).private_key_and_cert_chain_pem.bytes()
    [(_, period)] = read_validities(b"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n" + pem)
    assert period == (start.timestamp(), end.timestamp())


@pytest.mark.parametrize(("lifetime_hours", "notice_hours"), [(5, 1), (90 * 24, 18 * 24), (3650 * 24, 30 * 24)])
def test_the_notice_depends_on_the_lifetime(lifetime_hours: int, notice_hours: int) -> None:
    period = Validity(-3600 * lifetime_hours, 0)
    assert not period.is_expiring(-3600 * notice_hours - 1)
    assert period.is_expiring(-3600 * notice_hours + 1)


def test_a_replaced_file_counts_only_after_a_reload(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("client", expired=True)
    (tmp_path / "0123abcd.0").symlink_to(authority.path)
    words = ["--tls-client-cert-file", str(certificate), "--tls-client-key-file", str(key), "--tls-port", "1"]
    words += ["--tls-cluster", "yes", "--tls-ca-cert-dir", str(tmp_path)]
    settings = Settings.from_command_line(authority.options("node", *words))
    certificates = Certificates(settings)
    assert [*certificates.validities()] == [
        "tls-cert-file",
        "tls-client-cert-file",
        "tls-ca-cert-file",
        "tls-ca-cert-dir",
    ]
    authority.issue("client")
    [warning] = expiry_warnings(certificates.validities(), NOW)
    assert "tls-client-cert-file expired at 2020-01-01 00:00 UTC" in warning
    settings.set_many([(b"tls-client-cert-file", bytes(certificate))])
    assert not [*expiry_warnings(certificates.validities(), NOW)]
