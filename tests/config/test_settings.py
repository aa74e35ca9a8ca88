"""The configuration of a node: defaults, derived values, and errors in one line."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest

from raftkv import config as module
from raftkv.config import MEBIBYTE, ServerConfig, TlsConfig, cluster_id, member_id, parse_initial_cluster
from raftkv.errors import ConfigError
from raftkv.raft import Membership

N1, N2, N3 = (f"http://10.0.0.{number}:2380" for number in (1, 2, 3))
THREE = {"n1": (N1,), "n2": (N2,), "n3": (N3,)}


def three(name: str = "n1", **changes: Any) -> ServerConfig:
    options: dict[str, Any] = {
        "name": name,
        "initial_cluster": THREE,
        "initial_advertise_peer_urls": THREE[name],
    }
    config = ServerConfig(**(options | changes))
    config.check_first_start()
    return config


def refusal(**changes: Any) -> str:
    with pytest.raises(ConfigError) as raised:
        three(**changes)
    message = str(raised.value)
    assert "\n" not in message
    return message


# Identity


def test_every_node_computes_the_same_member_ids() -> None:
    configs = [three(name) for name in THREE]

    assert len({config.cluster_id for config in configs}) == 1
    assert len({config.member_id for config in configs}) == 3
    assert {config.member_id for config in configs} == {member.ID for member in configs[0].initial_members()}
    assert [config.initial_members() for config in configs] == [configs[0].initial_members()] * 3


def test_member_and_cluster_ids_do_not_change_between_versions() -> None:
    """Every data directory contains them. Other ids would make every node refuse its own data."""
    assert f"{member_id((N1,), 'token'):x}" == "4fdb239611334abf"
    assert f"{cluster_id([1, 2, 3]):x}" == "70b9aefc37c00c85"


def test_first_members_that_listen_on_all_addresses_create_different_clusters() -> None:
    configs = [
        ServerConfig(name=name, reachable_host=host, listen_peer_urls=("http://0.0.0.0:2380",))
        for name in ("shop", "billing")
        for host in ("10.0.0.1", "10.0.0.2")
    ]

    assert len({config.cluster_id for config in configs}) == 4


def test_ids_do_not_depend_on_the_order_of_members_and_urls() -> None:
    turned = dict(reversed(THREE.items()))

    assert three(initial_cluster=turned).cluster_id == three().cluster_id
    assert three(initial_cluster=turned).initial_members() == three().initial_members()
    assert member_id((N1, N2), "t") == member_id((N2, N1), "t")


def test_different_cluster_tokens_give_different_ids() -> None:
    other = three(initial_cluster_token="another")

    assert other.cluster_id != three().cluster_id
    assert other.member_id != three().member_id


def test_the_initial_member_table_is_ordered_by_id() -> None:
    members = three().initial_members()

    assert [member.ID for member in members] == sorted(member.ID for member in members)
    assert {member.name: tuple(member.peerURLs) for member in members} == THREE
    assert three().initial_membership() == Membership(voters=frozenset(member.ID for member in members))


@pytest.mark.long
def test_a_node_without_initial_cluster_is_a_cluster_of_one() -> None:
    alone = ServerConfig()

    assert alone.members_by_name == {"default": (module.DEFAULT_PEER_URL,)}
    assert alone.initial_membership() == Membership(voters=frozenset({alone.member_id}))


def test_advertised_urls_default_to_the_listen_urls() -> None:
    assert ServerConfig().peer_urls == ServerConfig().listen_peer_urls
    assert ServerConfig().client_urls == ServerConfig().listen_client_urls
    assert ServerConfig(advertise_client_urls=(N1,)).client_urls == (N1,)
    assert three().peer_urls == (N1,)


GRPC, HTTP, LOCAL_HTTP = "http://10.0.0.1:2379", "http://10.0.0.1:2381", "http://127.0.0.1:2381"


@pytest.mark.parametrize(
    ("flags", "expected"),
    {
        "one port for both": ({}, ()),
        "a port for HTTP": ({"listen_client_http_urls": (HTTP,)}, (HTTP,)),
        "every address": ({"listen_client_http_urls": ("http://0.0.0.0:2381",)}, (HTTP,)),
        "one that only this machine reaches": ({"listen_client_http_urls": (LOCAL_HTTP, HTTP)}, (HTTP,)),
        "a proxy": ({"listen_client_http_urls": (HTTP,), "advertise_client_urls": ("http://proxy:80",)}, ()),
        "HTTP alone": ({"listen_client_http_urls": (HTTP,), "advertise_client_urls": (HTTP,)}, ()),
    }.values(),
)
def test_the_advertised_json_urls_follow_the_listen_flags(flags: Any, expected: tuple[str, ...]) -> None:
    assert ServerConfig(listen_client_urls=(GRPC,), **flags).json_urls == expected


# Errors


@pytest.mark.long
@pytest.mark.parametrize(
    ("changes", "flag"),
    [
        ({"heartbeat_interval_ms": 9}, "--heartbeat-interval: 9 is out of range; allowed are 10 to 10000 ms"),
        ({"heartbeat_interval_ms": 10_001}, "--heartbeat-interval"),
        ({"election_timeout_ms": 50_001}, "--election-timeout"),
        ({"heartbeat_interval_ms": 10, "election_timeout_ms": 49}, "--election-timeout"),
        ({"snapshot_count": 0}, "--snapshot-count"),
        ({"quota_backend_bytes": MEBIBYTE - 1}, "--quota-backend-bytes"),
        ({"max_request_bytes": 1023}, "--max-request-bytes"),
        ({"max_request_bytes": 64 * MEBIBYTE + 1}, "--max-request-bytes"),
        ({"max_txn_ops": 0}, "--max-txn-ops"),
    ],
)
def test_a_number_out_of_range_is_refused_with_the_allowed_range(changes: dict[str, int], flag: str) -> None:
    message = refusal(**changes)

    assert message.startswith(flag)
    assert "allowed are" in message


def test_an_election_timeout_too_close_to_the_heartbeat_is_refused() -> None:
    message = refusal(heartbeat_interval_ms=100, election_timeout_ms=499)

    assert "--election-timeout" in message
    assert "499" in message
    assert "--heartbeat-interval" in message
    assert three(heartbeat_interval_ms=100, election_timeout_ms=500).election_timeout_ms == 500


@pytest.mark.long
@pytest.mark.parametrize("name", ["", "a,b", "a=b", " n1", "n1\n", "a\x1bb", "\udc80"])
def test_a_name_that_initial_cluster_cannot_hold_is_refused(name: str) -> None:
    with pytest.raises(ConfigError, match=r"--name: .* is not a member's name; allowed is"):
        ServerConfig(name=name)


@pytest.mark.long
@pytest.mark.parametrize("name", ["rack 4", "-n1", "a/b", "ü", "100%s", "x" * 100])
def test_a_member_name_that_etcd_accepts_is_accepted(name: str) -> None:
    assert ServerConfig(name=name, initial_cluster=parse_initial_cluster(f"{name}={module.DEFAULT_PEER_URL}")).member_id


def test_a_node_missing_from_its_initial_cluster_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"names n1, n2, n3 but not this node, --name n4"):
        ServerConfig(name="n4", initial_cluster=THREE).check_first_start()


def test_advertised_peer_urls_must_match_the_initial_cluster() -> None:
    message = refusal(initial_advertise_peer_urls=(N2,))

    assert N1 in message
    assert N2 in message
    assert "--initial-advertise-peer-urls" in message


def test_advertised_peer_urls_may_be_in_any_order() -> None:
    both = {"n1": (N1, N2), "n3": (N3,)}

    assert three(initial_cluster=both, initial_advertise_peer_urls=(N2, N1)).member_id == member_id(
        (N1, N2), module.DEFAULT_TOKEN
    )


def test_one_port_for_clients_and_peers_is_refused() -> None:
    message = refusal(listen_client_urls=(N1,), listen_peer_urls=(N1,))

    assert "--listen-peer-urls" in message
    assert "--listen-client-urls" in message


@pytest.mark.parametrize("field", ["listen_client_urls", "listen_peer_urls"])
def test_an_empty_list_of_listen_urls_is_refused(field: str) -> None:
    assert "is empty" in refusal(**{field: ()})


def test_one_port_with_and_without_tls_is_refused() -> None:
    with_tls = ("http://127.0.0.1:1", "https://127.0.0.1:1")

    assert "https://127.0.0.1:1 is taken by" in refusal(listen_client_urls=with_tls, tls=TlsConfig(auto_tls=True))


def test_an_https_url_without_a_certificate_is_refused() -> None:
    message = refusal(listen_client_urls=("https://127.0.0.1:1",))

    assert (
        message
        == "--listen-client-urls: https://127.0.0.1:1 needs a certificate: --secret-file, --cert-file and --key-file, or --auto-tls"
    )
    assert three(advertise_client_urls=("https://proxy:1",)).client_urls == ("https://proxy:1",)


def test_an_empty_cluster_token_is_refused() -> None:
    assert refusal(initial_cluster_token="").startswith("--initial-cluster-token")


def test_a_dial_address_for_an_unknown_member_is_refused() -> None:
    assert "'n9' is no member" in refusal(peer_dial={"n2": "127.0.0.1:1", "n9": "127.0.0.1:2"})
    assert three(peer_dial={"n2": "127.0.0.1:1"}).peer_dial == {"n2": "127.0.0.1:1"}


# Value semantics


def test_a_server_configuration_is_immutable() -> None:
    with pytest.raises(dataclasses.FrozenInstanceError):
        three().name = "n2"  # type: ignore[misc]


@pytest.mark.long
def test_an_unknown_configuration_field_is_an_error() -> None:
    with pytest.raises(TypeError, match="heartbeat"):
        ServerConfig(heartbeat=100)  # type: ignore[call-arg]


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [field.name for field in dataclasses.fields(ServerConfig) if field.type in ("int", "float")]
)
def test_negative_numbers_in_the_configuration_are_refused(name: str) -> None:
    with pytest.raises(ConfigError, match=r": -1.* allowed"):
        ServerConfig(**{name: -1})


def test_a_tiny_interval_between_corruption_checks_is_refused() -> None:
    """`corrupt-check-time: 3600` in a configuration file means 3600 ns, so the checks would never pause."""
    assert refusal(corrupt_check_time_s=3600e-9).startswith("--corrupt-check-time")
