"""Which endpoints a client learns from a member list.

A *given* endpoint is one that the program has named. One that *needs proof* is used only after its server has named
the client's cluster.
"""

from __future__ import annotations

import pytest

from raftkv.net.discovery import LEARNED_MAX, Discovery, further_endpoints, refusal_at_learned
from raftkv.pb.rpc_pb2 import Member

FAR, NEAR = "http://10.0.0.2:2380", "http://localhost:2380"


def member(*urls: str, peer: str = FAR, **fields) -> Member:
    return Member(clientURLs=urls, peerURLs=[peer], **fields)


@pytest.mark.parametrize(
    ("given", "listed", "learned"),
    [
        ("10.0.0.1:2379", member("http://10.0.0.2:2379", "http://[fd00::2]:2379"), ("10.0.0.2:2379", "[fd00::2]:2379")),
        ("10.0.0.1:2379", member("http://10.0.0.1:2379"), ()),
        ("10.0.0.1:2379", member("https://n2:2379"), ("https://n2:2379",)),
        ("https://n1:2379", member("http://n2:2378", "https://n2:2379"), ("https://n2:2379",)),
        ("unixs:///run/kv", member("http://n2:2379"), ()),
        ("10.0.0.1:2379", member("http://10.0.0.2:2379", isLearner=True), ()),
        ("10.0.0.1:2379", member(), ()),
        ("127.0.0.1:2379", member("unix:///run/kv", "http://0.0.0.0:2379", "http://[::]:2379", peer=NEAR), ()),
        ("10.0.0.1:2379", member("http://localhost:2379", "http://127.0.0.1:2379", peer=NEAR), ()),
        ("127.0.0.1:2379", member("http://127.0.0.1:22379"), ()),
        ("127.0.0.1:2379", member("http://127.0.0.1:22379", peer=NEAR), ("127.0.0.1:22379",)),
        ("10.0.0.1:2379", member("", "ftp://n2:21", "http://n2", "a:1,b:2", "http://me:pw@n2:2379"), ("n2:2379",)),
    ],
)
def test_a_client_learns_only_urls_that_it_can_use_safely(given, listed, learned) -> None:
    assert further_endpoints([listed], [given]) == learned


def test_the_number_of_learned_endpoints_is_limited() -> None:
    assert len(further_endpoints([member(f"http://n{at}:2379") for at in range(200)], ["n:1"])) == LEARNED_MAX


def test_the_endpoint_of_a_removed_member_is_dropped_but_never_counts_as_given() -> None:
    discovery = Discovery()
    assert not discovery.request().linearizable
    assert discovery.update([member("http://n2:2379")], ["n1:2379"])
    assert not discovery.update([member("http://n2:2379")], ["n1:2379"])

    assert discovery.update([member("http://n3:2379")], ["n1:2379"])

    assert discovery.learned == ("n3:2379",)
    assert discovery.request().linearizable
    assert discovery.must_verify_cluster("n2:2379")
    assert not discovery.must_verify_cluster("n1:2379")


def test_a_given_endpoint_needs_proof_only_while_its_member_is_removed() -> None:
    discovery, given, found = Discovery(), ["n1:2379", "balancer:2379"], []

    for url in ("http://n1:2379", "http://n2:2379", "http://n1:2379"):
        discovery.update([member(url)], given)
        found.append(list(filter(discovery.must_verify_cluster, given)))

    assert found == [[], ["n1:2379"], []]


def test_a_server_at_a_learned_endpoint_must_name_the_own_cluster() -> None:
    assert [bool(refusal_at_learned(named, 7)) for named in (7, 8, 0)] == [False, True, True]
