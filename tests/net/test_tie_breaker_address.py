"""Addresses of the tie-breaker record.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import pytest

from raftkv.errors import ConfigError
from raftkv.net.tie_breaker_address import Kind, TieBreakerAddress, parse_tie_breaker

BOTH = ("a:2379", "b:2379")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("http://a:2379", TieBreakerAddress(Kind.ETCD, "raftkv/tie-breaker", endpoints=("a:2379",))),
        ("http://a:2379,b:2379/ties/", TieBreakerAddress(Kind.ETCD, "ties", endpoints=BOTH)),
        ("http://a:2379,http://b:2379", TieBreakerAddress(Kind.ETCD, "raftkv/tie-breaker", endpoints=BOTH)),
        ("https://[::1]:2379/a/b", TieBreakerAddress(Kind.ETCD, "a/b", endpoints=("https://[::1]:2379",))),
        ("s3://bucket/a/tie", TieBreakerAddress(Kind.S3, "a/tie", bucket="bucket")),
        ("file:///mnt/ties/", TieBreakerAddress(Kind.DIRECTORY, "/mnt/ties")),
    ],
)
def test_an_address_is_parsed(text: str, expected: TieBreakerAddress) -> None:
    assert parse_tie_breaker(text) == expected


@pytest.mark.parametrize(
    "text",
    [
        "",
        "a:2379",
        "ftp://a/b",
        "http://a",
        "http://a:2379/x,b:2379",
        "http://a:1,https://b:2",
        "http://a:1,,b:2:3",
        "http://a:2379?x=1",
        "http://[::1",
        "s3://bucket",
        "s3://Bucket/x",
        "file://mnt/ties",
        "file:///",
        "file:///a\nb",
        "s3://bucket/" + "x" * 3000,
    ],
)
def test_a_malformed_address_is_one_line_that_names_the_flag(text: str) -> None:
    with pytest.raises(ConfigError, match=r"^--tie-breaker: ") as refused:
        parse_tie_breaker(text)

    assert "\n" not in str(refused.value)


def test_an_address_with_a_password_is_not_quoted() -> None:
    with pytest.raises(ConfigError) as refused:
        parse_tie_breaker("http://root:secret@a:2379")

    assert "secret" not in str(refused.value)
