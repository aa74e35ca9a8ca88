"""Binding ports: the addresses of a URL's host, and errors about ports in use."""

from __future__ import annotations

import errno
import re
import socket
import stat
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import ListenError
from raftkv.net.addresses import peer_name
from raftkv.net.listeners.ports import bound_sockets
from tests.support import free_port

Bound = list[tuple[int, str, bool]]


@pytest.fixture
def _localhost(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the name resolve to two addresses on this host, too."""
    if not _has_ipv6():
        pytest.skip("this machine has no ::1")
    found = socket.getaddrinfo

    def both(host: str, *args: Any, **kinds: Any) -> list[Any]:
        hosts = ("127.0.0.1", "::1") if host == "localhost" else (host,)
        return [address for one in hosts for address in found(one, *args, **kinds)]

    monkeypatch.setattr(socket, "getaddrinfo", both)
    monkeypatch.setattr("raftkv.net.lookup._names", {})


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


@pytest.mark.usefixtures("_localhost")
def test_listening_on_localhost_uses_all_its_addresses() -> None:
    port = free_port()
    with ExitStack() as opened:
        for bound in bound_sockets(f"http://localhost:{port}", flag="--test"):
            opened.enter_context(bound)

        for host in ("127.0.0.1", "::1"):
            socket.create_connection((host, port), timeout=5.0).close()


def test_listening_on_an_invalid_host_name_is_one_clear_error() -> None:
    with pytest.raises(ListenError, match=r"^--test: cannot listen on http://a\.\.b:1: "):
        bound_sockets("http://a..b:1", flag="--test")


@pytest.mark.usefixtures("_localhost")
@pytest.mark.parametrize("taken", ["127.0.0.1", "::1"])
def test_the_address_of_localhost_that_is_in_use_is_named(taken: str) -> None:
    family = socket.AF_INET6 if ":" in taken else socket.AF_INET
    with socket.create_server((taken, 0), family=family) as other:
        url = f"http://localhost:{other.getsockname()[1]}"
        line = f"--test: cannot listen on {url} ({taken}): Address already in use"
        with pytest.raises(ListenError, match=f"^{re.escape(line)}$"):
            bound_sockets(url, flag="--test")


@pytest.fixture
def would_bind(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Bound]:
    """Family, address, and whether IPv4 is excluded, of the sockets for a host. They really listen on loopback only."""

    def bind(host: str, *, has_ipv6: bool = True) -> Bound:
        asked: Bound = []

        class Loopback(socket.socket):
            def __init__(self, family: int, kind: int) -> None:
                if family == socket.AF_INET6 and not has_ipv6:
                    raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
                super().__init__(family, kind)

            def bind(self, address: Any) -> None:
                is_ipv6 = self.family == socket.AF_INET6
                alone = is_ipv6 and self.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY) == 1
                asked.append((self.family, address[0], alone))
                super().bind(("::1" if is_ipv6 else "127.0.0.1", 0))

        with monkeypatch.context() as patched:
            patched.setattr(socket, "socket", Loopback)
            for bound in bound_sockets(f"http://{host}:2379", flag="--test"):
                bound.close()
        return asked

    return bind


@pytest.mark.skipif(not _has_ipv6(), reason="this machine has no ::1")
def test_both_wildcards_listen_on_all_addresses_of_ipv4_and_ipv6(would_bind: Callable[..., Bound]) -> None:
    for host in ("0.0.0.0", "[::]"):
        assert would_bind(host) == [(socket.AF_INET6, "::", False)]


@pytest.mark.skipif(not _has_ipv6(), reason="this machine has no ::1")
def test_listening_on_one_address_uses_only_that_one(would_bind: Callable[..., Bound]) -> None:
    assert would_bind("[::1]") == [(socket.AF_INET6, "::1", True)]
    assert would_bind("127.0.0.1") == [(socket.AF_INET, "127.0.0.1", False)]


def test_a_wildcard_listens_on_ipv4_on_a_host_without_ipv6(would_bind: Callable[..., Bound]) -> None:
    assert would_bind("0.0.0.0", has_ipv6=False) == [(socket.AF_INET, "0.0.0.0", False)]


@pytest.mark.parametrize(
    ("address", "name"),
    [
        (("10.0.0.1", 7), "10.0.0.1:7"),
        (("::ffff:10.0.0.1", 7, 0, 0), "10.0.0.1:7"),
        (("fd00::1", 7, 0, 0), "[fd00::1]:7"),
    ],
)
def test_the_name_of_a_client_does_not_depend_on_the_socket_family(address: tuple[Any, ...], name: str) -> None:
    assert peer_name(address) == name


def test_a_unix_socket_replaces_one_that_a_killed_process_has_left(tmp_path: Path) -> None:
    url = f"unix://{tmp_path}/kv.sock"
    bound_sockets(url, flag="--x")[0].close()

    (bound,) = bound_sockets(url, flag="--x")

    with bound, pytest.raises(ListenError, match=r"--x: cannot listen on unix://.*: Address already in use"):
        bound_sockets(url, flag="--x")


def test_only_this_user_can_connect_to_a_unix_socket(tmp_path: Path) -> None:
    with bound_sockets(f"unix://{tmp_path}/kv.sock", flag="--x")[0]:
        assert stat.filemode((tmp_path / "kv.sock").stat().st_mode) == "srw-------"


def test_a_file_at_the_path_of_a_unix_socket_is_kept(tmp_path: Path) -> None:
    (tmp_path / "kv.sock").write_text("data")

    with pytest.raises(ListenError):
        bound_sockets(f"unix://{tmp_path}/kv.sock", flag="--x")

    assert (tmp_path / "kv.sock").read_text() == "data"
