"""Parsing of user-supplied addresses and URLs."""

from __future__ import annotations

import pytest

from redraft.common.addresses import Endpoint, parse_endpoint, parse_endpoints


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("db1", Endpoint("db1:6379")),
        (" db1:7001 ", Endpoint("db1:7001")),
        ("::1", Endpoint("[::1]:6379")),
        ("[::1]", Endpoint("[::1]:6379")),
        ("redis://db1/", Endpoint("db1:6379", False)),
        ("Redis://db1/0", Endpoint("db1:6379", False, 0)),
        ("REDISS://[::1]:7001/12", Endpoint("[::1]:7001", True, 12)),
        ("valkey://app:P%40ss@db1", Endpoint("db1:6379", False, None, "app", "P@ss")),
        ("redis://:a/b@c#d?e:f,g@db1", Endpoint("db1:6379", False, None, "", "a/b@c#d?e:f,g")),
    ],
)
def test_an_address_is_parsed_alone_and_in_a_list(text: str, expected: Endpoint) -> None:
    assert parse_endpoint(text) == expected
    assert parse_endpoints(f"db0,{text},db2, {text}") == [
        Endpoint("db0:6379"),
        expected,
        Endpoint("db2:6379"),
        expected,
    ]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "is not HOST:PORT"),
        ("7001", "is not HOST:PORT"),
        ("http://:hunter2@db1", "unsupported scheme"),
        ("app:hunter2@db1", "must start with redis://"),
        ("redis:/:hunter2@db1", "must start with redis://"),
        ("redis://:hunter2@db1:99999", "no valid HOST"),
        ("redis://:hunter2@", "no valid HOST"),
        ("redis://app:hunter2", "no valid HOST"),
        ("redis://:hunter2@db1/zero", "not a database number"),
        ("redis://db1?password=a@hunter2", "unsupported parameters"),
        ("db1:6379,password=a,hunter2", "unsupported parameters"),
    ],
)
def test_an_invalid_address_is_refused_without_its_password(text: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause) as raised:
        parse_endpoints(text)
    assert "hunter2" not in str(raised.value)


def test_a_single_credential_is_the_password_unless_there_is_another() -> None:
    endpoint = parse_endpoint("redis://hunter2@db1")
    assert endpoint.credentials() == ("", "hunter2")
    assert endpoint.credentials("other") == ("hunter2", "other")
    assert "hunter2" not in repr(endpoint) + endpoint.url
