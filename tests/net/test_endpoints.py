"""Parsing the endpoints that users give to the client and the commands.

docs/glossary.md explains *namespace*.
"""

from __future__ import annotations

import pytest

import raftkv
import raftkv.aio
from raftkv.errors import ConfigError
from raftkv.net.endpoints import parse_endpoint, parse_endpoints


@pytest.mark.parametrize(
    ("given", "parsed"),
    [
        ("10.0.0.1:2379", ("10.0.0.1:2379",)),
        ("http://db.example:2379/", ("db.example:2379",)),
        ("a:1, b:2,http://c:3", ("a:1", "b:2", "c:3")),
        (["a:1", "b:2,c:3"], ("a:1", "b:2", "c:3")),
        (("a:1", "http://a:1"), ("a:1",)),
        ("[::1]:2379", ("[::1]:2379",)),
        ("http://[fe80::1]:02379", ("[fe80::1]:2379",)),
        ("https://a:1,unix://b", ("https://a:1", "unix://b")),
        ("a:1,https://b:2", ("https://a:1", "https://b:2")),
    ],
)
def test_endpoints_are_parsed_from_strings_urls_and_lists(given: str | list[str], parsed: tuple[str, ...]) -> None:
    assert parse_endpoints(given) == parsed


@pytest.mark.parametrize(
    ("given", "tls"), [("https://a:1,http://b:2", False), ("HTTP://b:2,https://a:1", False), ("a:1,http://b:2", True)]
)
def test_a_plain_endpoint_is_refused_beside_one_with_tls(given: str, tls: bool) -> None:
    with pytest.raises(ConfigError, match=r"http://b:2 would get passwords .* https://a:1 uses TLS"):
        parse_endpoints(given, tls=tls)


def test_only_plain_endpoints_are_accepted_beside_certificates() -> None:
    assert parse_endpoints("http://a:1,http://b:2", tls=True) == ("a:1", "b:2")


def test_a_single_call_may_add_tls_but_not_drop_it() -> None:
    assert parse_endpoint("https://b:2", ["a:1"]) == "https://b:2"
    with pytest.raises(ConfigError, match="unencrypted"):
        parse_endpoint("http://b:2", ["https://a:1"])


# etcdctl 3.4.23 connected with each of these to a server on 127.0.0.1:2379, or on the socket `kitchen:1`.
ACCEPTED_BY_ETCDCTL = {
    ":2379": "127.0.0.1:2379",
    "http://:2379": "127.0.0.1:2379",
    "http://127.0.0.1:2379/": "127.0.0.1:2379",
    "HTTP://127.0.0.1:2379": "127.0.0.1:2379",
    "localhost:2379": "localhost:2379",
    "0.0.0.0:2379": "0.0.0.0:2379",
    "[127.0.0.1]:2379": "127.0.0.1:2379",
    "http://[127.0.0.1]:2379": "127.0.0.1:2379",
    "[::ffff:127.0.0.1]:2379": "[::ffff:127.0.0.1]:2379",
    "127.0.0.1:02379": "127.0.0.1:2379",
    "127.0.0.1:+2379": "127.0.0.1:2379",
    " 127.0.0.1:2379 ": "127.0.0.1:2379",
    "127.0.0.1:2379,": "127.0.0.1:2379",
    ",127.0.0.1:2379": "127.0.0.1:2379",
    "unix://kitchen:1": "unix://kitchen:1",
    "unix:///run/kitchen:1": "unix:///run/kitchen:1",
}


@pytest.mark.parametrize(("given", "parsed"), ACCEPTED_BY_ETCDCTL.items())
def test_endpoint_formats_of_etcdctl_are_accepted(given: str, parsed: str) -> None:
    assert parse_endpoints(given) == (parsed,)


@pytest.mark.parametrize("quoted", ['"http://a:1,http://b:2"', "'a:1','b:2'"])
def test_quotes_from_an_environment_file_are_ignored(quoted: str) -> None:
    assert parse_endpoints(quoted) == ("a:1", "b:2")


def test_a_login_in_an_endpoint_is_ignored_with_a_warning() -> None:
    """As by etcdctl 3.4.23."""
    with pytest.warns(UserWarning, match="give them separately"):
        assert parse_endpoints("http://me:secret@127.0.0.1:2379/") == ("127.0.0.1:2379",)


@pytest.mark.parametrize("connect", [raftkv.connect, raftkv.aio.connect])
def test_a_client_refuses_a_login_in_an_endpoint_without_showing_it(connect) -> None:
    with pytest.raises(ConfigError, match="user= and password=") as caught:
        connect("http://joe:secret@127.0.0.1:2379")

    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "endpoint",
    [
        "me:secret@127.0.0.1:2379",
        "http://me:secret@127.0.0.1",
        "ftp://me:secret@127.0.0.1:2379",
        "http://me:secret/@127.0.0.1:2379",
        "http://me:secret,@127.0.0.1:2379",
        "http://me:my secret@127.0.0.1:",
    ],
)
def test_no_error_about_an_endpoint_contains_its_password(endpoint: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_endpoints(["a:1", endpoint])

    assert "secret" not in str(caught.value)
    assert "given separately" in str(caught.value)


@pytest.mark.parametrize(
    "bad",
    [
        "",
        "localhost",
        "host:",
        "host:port",
        "host:0",
        "host:65536",
        "host:²",
        "::1:2379",
        "[]:2379",
        "a b:1",
        "user@host:1",
        "ftp://host:2379",
        "host:2379/path",
        "http://host",
        "unix://",
        "host:99999999999",
        [],
        [2379],
        ["a:1", None],
    ],
)
def test_an_invalid_endpoint_is_refused_with_the_allowed_format(bad: str | list[str]) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_endpoints(bad)

    assert "allowed: HOST:PORT" in str(caught.value)
    assert "\n" not in str(caught.value)


def test_an_endpoint_without_a_scheme_uses_tls_if_there_are_certificates() -> None:
    assert parse_endpoints("a:1,unix://b", tls=True) == ("https://a:1", "unix://b")


def test_an_endpoint_argument_of_a_call_has_the_same_format() -> None:
    assert parse_endpoint("b:2", ("https://a:1", "b:2")) == "b:2"
    assert parse_endpoint("c:3", ("https://a:1", "b:2")) == "https://c:3"
    assert parse_endpoint("http://c:3", ("a:1",), tls=True) == "c:3"
    assert parse_endpoint("c:3", ("a:1",)) == "c:3"
    with pytest.raises(ConfigError, match="more than one endpoint"):
        parse_endpoint("a:1,b:2", ("a:1",))


def test_endpoints_default_to_the_environment_and_then_to_localhost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTKV_ENDPOINTS", "a:1,b:2")
    assert parse_endpoints() == ("a:1", "b:2")

    monkeypatch.delenv("RAFTKV_ENDPOINTS")
    assert parse_endpoints() == ("127.0.0.1:2379",)


@pytest.mark.parametrize("connect", [raftkv.connect, raftkv.aio.connect])
@pytest.mark.parametrize("rest", ["/shop/", "//shop", "/shop:1", "?namespace=shop", "/?x=/y", "#shop"])
@pytest.mark.parametrize("scheme", ["", "http://", "HTTPS://"])
def test_a_client_refuses_an_endpoint_that_seems_to_name_a_part_of_the_keys(connect, scheme, rest):
    with pytest.raises(raftkv.ConfigError, match="use a namespace"):
        connect(f"127.0.0.1:1,{scheme}127.0.0.1:2{rest}")


@pytest.mark.parametrize("endpoint", ["http://a:1/", "a:1/", "http://a:1//"])
def test_a_slash_at_the_end_of_an_endpoint_is_no_path(endpoint):
    assert parse_endpoints(endpoint) == ("a:1",)
