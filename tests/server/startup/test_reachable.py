"""The addresses that a node on a wildcard address advertises, which depend on its host and its flags."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from raftkv.config import ServerConfig, member_id
from raftkv.errors import ConfigError
from raftkv.pb import rpc_pb2
from raftkv.server.background.publish import with_current_host
from raftkv.startup.reachable import find_reachable_host

OWN = ["10.0.0.5", "fd00::5"]
ANY_CLIENT, ANY_PEER = ("http://0.0.0.0:2379",), ("http://0.0.0.0:2380",)
THREE = {"n1": ("http://n1.test:2380",), "n2": ("http://n2.test:2380",), "n3": ("http://n3.test:2380",)}
THREE_HERE = {name: (f"http://127.0.0.1:{port}",) for name, port in (("n1", 1), ("n2", 2), ("n3", 3))}


def told(own: list[str], **flags: Any) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The URLs advertised to clients and to peers."""
    config = ServerConfig(name="n1", **flags)
    found = replace(config, reachable_host=find_reachable_host(config, own))
    assert (found.member_id, found.cluster_id_of_urls) == (config.member_id, config.cluster_id)
    return found.client_urls, found.peer_urls


@pytest.mark.parametrize(
    ("flags", "own", "clients"),
    [
        # Nothing to find out.
        ({}, OWN, "http://127.0.0.1:2379"),
        ({"listen_client_urls": ANY_CLIENT, "advertise_client_urls": ("http://lb:1",)}, OWN, "http://lb:1"),
        # Alone: the host's address, or loopback without a network.
        ({"listen_client_urls": ANY_CLIENT}, OWN, "http://10.0.0.5:2379"),
        ({"listen_client_urls": ANY_CLIENT}, ["fd00::5"], "http://[fd00::5]:2379"),
        ({"listen_client_urls": ANY_CLIENT}, [], "http://127.0.0.1:2379"),
        ({"listen_client_urls": ("http://[::]:2379",)}, OWN, "http://10.0.0.5:2379"),
        # An advertised wildcard is no address either.
        ({"advertise_client_urls": ("https://0.0.0.0:7",)}, OWN, "https://10.0.0.5:7"),
        # Peers know this node by name, so clients can use it, too.
        (
            {"listen_client_urls": ANY_CLIENT, "listen_peer_urls": ANY_PEER, "initial_cluster": THREE},
            OWN,
            "http://n1.test:2379",
        ),
        # Peers on one host use loopback, but clients may be elsewhere.
        (
            {"listen_client_urls": ANY_CLIENT, "listen_peer_urls": THREE_HERE["n1"], "initial_cluster": THREE_HERE},
            OWN,
            "http://10.0.0.5:2379",
        ),
        (
            {"listen_client_urls": ANY_CLIENT, "listen_peer_urls": THREE_HERE["n1"], "initial_cluster": THREE_HERE},
            [],
            "http://127.0.0.1:2379",
        ),
    ],
)
def test_a_node_listening_on_all_addresses_advertises_a_reachable_one_to_clients(
    flags: dict[str, Any], own: list[str], clients: str
) -> None:
    assert told(own, **flags)[0] == (clients,)


def test_a_node_listening_on_all_addresses_advertises_its_host_to_peers() -> None:
    """The ids still depend on the flags, because a container gets another address at each start."""
    assert told(OWN, listen_peer_urls=ANY_PEER)[1] == ("http://10.0.0.5:2380",)
    assert ServerConfig(listen_peer_urls=ANY_PEER).member_id == member_id(ANY_PEER, "raftkv-cluster")


MOVED = rpc_pb2.Member(peerURLs=["http://10.0.0.9:2380"])


@pytest.mark.parametrize(
    ("flags", "clients"),
    [
        ({"listen_peer_urls": ANY_PEER}, "http://10.0.0.9:2379"),
        ({"listen_peer_urls": ("http://10.0.0.7:2380",)}, "http://10.0.0.7:2379"),
        ({"listen_peer_urls": ANY_PEER, "advertise_client_urls": ("http://lb:1",)}, "http://lb:1"),
    ],
)
def test_a_moved_member_advertises_its_new_address_unless_flags_set_it(flags: dict[str, Any], clients: str) -> None:
    config = ServerConfig(name="n1", initial_cluster=THREE, listen_client_urls=ANY_CLIENT, **flags)
    config = replace(config, reachable_host=find_reachable_host(config, OWN))

    assert with_current_host(config, MOVED).client_urls == (clients,)


def test_the_member_table_has_no_wildcard_address() -> None:
    config = ServerConfig(name="n1", initial_cluster={"n1": ANY_PEER}, listen_peer_urls=ANY_PEER)

    (member,) = replace(config, reachable_host="10.0.0.5").initial_members()

    assert list(member.peerURLs) == ["http://10.0.0.5:2380"]


def test_initial_cluster_decides_the_address_of_a_node_that_listens_everywhere() -> None:
    for advertised in ((), ANY_PEER):
        flags = {"listen_peer_urls": ANY_PEER, "initial_advertise_peer_urls": advertised, "initial_cluster": THREE}
        assert told(OWN, **flags)[1] == THREE["n1"]


def test_a_wildcard_address_of_another_member_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"^--initial-cluster: n2 at http:.*: is a wildcard address"):
        ServerConfig(
            name="n1", listen_peer_urls=THREE["n1"], initial_cluster={**THREE, "n2": ANY_PEER}
        ).check_first_start()


def test_a_joining_node_without_a_reachable_address_is_refused() -> None:
    with pytest.raises(ConfigError, match="--initial-advertise-peer-urls: this host has only a loopback address"):
        told([], listen_peer_urls=ANY_PEER, initial_cluster_state="existing")
