"""A waiting node validates an invitation before replying OK, because afterwards it could only exit."""

from __future__ import annotations

import pytest

from redraft.cluster.invitation import parse_join_invitation, read_invitation
from redraft.errors import CommandError


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (b"1 a:1 1 1", "'a:1' is not ID=HOST:PORT"),
        (b"1 1=a 1 1", "'1=a' is not ID=HOST:PORT"),
        (b"1 1=a:1,1=b:1 1 1", "node id 1 is listed twice"),
        (b"1 1=a:1,2=a:1 1 1", "the address a:1 is listed twice"),
        (b"3 1=a:1,2=b:1 1 1", "node 3 is not among the members"),
        (b"0 1=a:1 1 1", "node id must be a positive integer"),
    ],
)
def test_an_invalid_bootstrap_invitation_is_rejected(words: bytes, message: str) -> None:
    with pytest.raises(CommandError, match=f"ERR {message}"):
        read_invitation([b"REDRAFT", b"FOUND", *words.split()])


def test_an_invitation_with_an_invalid_address_is_rejected() -> None:
    with pytest.raises(CommandError, match="ERR 'nonsense' is not HOST:PORT"):
        parse_join_invitation([b"REDRAFT", b"INVITE", b"nonsense"])
    assert parse_join_invitation([b"REDRAFT", b"INVITE", b"a:1"]).address == "a:1"
