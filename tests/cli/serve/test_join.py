"""`raftkv serve --join`: nodes that add themselves to a running cluster."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys

import pytest

import raftkv
from tests.certificate_files import Authority
from tests.server.process import ServerProcess, Servers, servers_in
from tests.support import wait_for


@pytest.fixture
def servers(tmp_path):
    with servers_in(tmp_path) as started:
        yield started


def start(servers: Servers, name: str, *flags: str, environment: dict[str, str] | None = None) -> ServerProcess:
    client, peer = servers.ports(2)
    return servers.run(
        *("--name", name, "--data-dir", str(servers.directory / name)),
        *("--listen-client-urls", f"http://127.0.0.1:{client}", "--listen-peer-urls", f"http://127.0.0.1:{peer}"),
        *flags,  # The last one of equal flags counts.
        environment=environment,
    )


@pytest.mark.long
def test_two_nodes_join_a_single_one_at_the_same_time_and_become_voters(servers):
    first = start(servers, "n1").ready()
    with raftkv.connect(first.endpoint) as kv:
        kv.put("k", "v")

        joined = [start(servers, name, "--join", first.endpoint) for name in ("n2", "n3")]

        wait_for(lambda: [member.is_learner for member in kv.members()] == [False] * 3)
        assert sorted(member.name for member in kv.members()) == ["n1", "n2", "n3"]
        with raftkv.connect(joined[0].ready().endpoint) as other:
            assert other.get("k", serializable=True).text == "v"


@pytest.mark.long
def test_a_node_that_joined_stays_the_same_member_when_it_is_restarted_with_other_flags(servers):
    first = start(servers, "n1").ready()
    second = start(servers, "n2", "--join", first.endpoint).ready()
    with raftkv.connect(first.endpoint) as kv:
        wait_for(lambda: not any(member.is_learner for member in kv.members()))
        members = kv.members()
        peer_url = next(member.peer_urls[0] for member in members if member.name == "n2")
        second.stop()

        again = (
            "--listen-peer-urls",
            peer_url,
            "--initial-cluster-state",
            "new",
            "--initial-cluster",
            f"n2={peer_url}",
        )
        servers.run(
            *("--name", "n2", "--data-dir", str(second.data_dir), "--join", first.endpoint),
            *("--listen-client-urls", f"http://{second.endpoint}", *again),
        ).ready()

        assert [member.id for member in kv.members()] == [member.id for member in members]


@pytest.mark.long
def test_a_malformed_join_url_is_refused_in_one_line(servers):
    refusal = servers.run("--data-dir", "d", "--join", "ftp://10.0.0.1").refusal(2)

    assert refusal.startswith("--join: ")


@pytest.mark.long
@pytest.mark.parametrize("login", ["", "root:wrong", "reader:secret"], ids=["no login", "wrong password", "not root"])
def test_joining_without_the_login_of_root_names_the_variables(servers, raftkv, login):
    first = start(servers, "n1").ready()
    for words in ("user add root:secret", "user add reader:secret", "user grant-role root root", "auth enable"):
        assert raftkv("--endpoints", first.endpoint, *words.split()).code == 0

    refusal = start(servers, "n2", "--join", first.endpoint, environment={"RAFTKV_USER": login}).refusal(2)

    assert refusal.startswith("--join: the cluster needs a user with the role root in RAFTKV_USER and RAFTKV_PASSWORD")


@pytest.mark.long
def test_joining_with_only_a_members_certificate_names_the_variables(servers, raftkv, tmp_path):
    authority, (port,) = Authority(tmp_path), servers.ports(1)
    cert, key = authority.issue("member", hosts=["127.0.0.1"])
    tls = (f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={authority.file}", "--client-cert-auth")
    url = f"https://127.0.0.1:{port}"
    start(servers, "n1", f"--listen-client-urls={url}", *tls).ready()
    access = (f"--endpoints={url}", f"--cert={cert}", f"--key={key}", f"--cacert={authority.file}")
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        assert raftkv(*access, *words.split()).code == 0

    (own_port,) = servers.ports(1)
    refusal = start(servers, "n2", f"--listen-client-urls=https://127.0.0.1:{own_port}", f"--join={url}", *tls).refusal(
        2
    )

    assert refusal.startswith("--join: the cluster needs a user with the role root in RAFTKV_USER and RAFTKV_PASSWORD")


@pytest.mark.long
def test_a_join_at_a_peer_port_needs_root_too(servers, raftkv):
    peer = f"http://127.0.0.1:{servers.ports(1)[0]}"
    first = start(servers, "n1", "--listen-peer-urls", peer).ready()
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        assert raftkv("--endpoints", first.endpoint, *words.split()).code == 0

    assert start(servers, "n2", "--join", peer).refusal(2).startswith("--join: the cluster needs a user")
    start(servers, "n3", "--join", peer, environment={"RAFTKV_USER": "root:secret"}).wait_for("is a voting member now")


@pytest.mark.long
def test_a_node_without_peer_tls_is_not_added_to_members_that_use_it(servers):
    peer = f"https://127.0.0.1:{servers.ports(1)[0]}"
    first = start(servers, "n1", "--listen-peer-urls", peer, "--peer-auto-tls").ready()

    assert start(servers, "n2", "--join", first.endpoint).refusal(2).startswith("--join: the members use TLS, but")
    with raftkv.connect(first.endpoint) as kv:
        assert len(kv.members()) == 1


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("single")) as started:
        yield start(started, "n1").ready()


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (("--name", "n1"), "--name: n1 is a member already"),
        (("--listen-client-urls", "http://127.0.0.1:{taken}"), "--listen-client-urls: "),
    ],
    ids=["taken name", "taken port"],
)
def test_a_node_that_could_not_start_is_not_added(servers, single, flags, text):
    given = [flag.format(taken=single.client_port) for flag in flags]

    refusal = start(servers, "n2", "--join", single.endpoint, *given).refusal(2 if "name" in text else 1)

    assert refusal.startswith(text)
    with raftkv.connect(single.endpoint) as kv:
        assert len(kv.members()) == 1


@pytest.mark.long
def test_a_node_that_joined_returns_after_its_database_was_damaged(servers):
    first = start(servers, "n1").ready()
    others = {name: start(servers, name, "--join", first.endpoint).ready() for name in ("n2", "n3")}
    with raftkv.connect(first.endpoint, timeout=20.0) as kv:
        wait_for(lambda: [member.is_learner for member in kv.members()] == [False] * 3)
        old = {member.name: member for member in kv.members()}
        others["n3"].stop()
        damage_database(others["n3"].data_dir)

        servers.run(
            *("--name", "n3", "--data-dir", str(others["n3"].data_dir), "--join", first.endpoint),
            *("--listen-client-urls", f"http://{others['n3'].endpoint}"),
            *("--listen-peer-urls", old["n3"].peer_urls[0]),
        )

        wait_for(lambda: {member.name for member in kv.members() if member not in old.values()} == {"n3"})
        wait_for(lambda: [member.is_learner for member in kv.members()] == [False] * 3)
        why = [sys.executable, "-m", "raftkv", "--endpoints", others["n3"].endpoint, "why", "--json"]
        told = json.loads(subprocess.run(why, capture_output=True, check=True).stdout)
        assert any("n3 returned without its data" in one["summary"] for one in told["exchanges"]), told


def damage_database(data_dir):
    (data_dir / "state/data.mdb").write_bytes(b"damaged" * 1000)


@pytest.mark.long
@pytest.mark.parametrize("lose", [shutil.rmtree, damage_database])
def test_the_first_node_finds_the_others_again_after_it_has_lost_its_data(servers, lose):
    """Its flags name no other node. It must not serve clients as a new cluster."""
    first = start(servers, "n1", "--voters", "3").ready()
    others = [start(servers, name, "--join", first.endpoint).ready() for name in ("n2", "n3")]
    with raftkv.connect(",".join(one.endpoint for one in others), timeout=20.0) as kv:
        wait_for(lambda: [member.is_learner for member in kv.members()] == [False] * 3)
        kv.put("k", "v")
        urls = next(member for member in kv.members() if member.name == "n1")
        first.stop()
        lose(first.data_dir)

        flags = ("--listen-client-urls", urls.client_urls[0], "--listen-peer-urls", urls.peer_urls[0])
        start(servers, "n1", "--voters", "3", *flags).ready()

        with raftkv.connect(first.endpoint, timeout=20.0) as again:
            assert again.get("k").text == "v"
        wait_for(lambda: [member.is_learner for member in kv.members()] == [False] * 3)
        assert urls.id not in {member.id for member in kv.members()}


@pytest.mark.long
@pytest.mark.parametrize("voters", [1, 2])
def test_nodes_that_start_together_with_the_first_one_respect_its_number_of_voters(servers, voters):
    (port,) = servers.ports(1)
    url = f"http://127.0.0.1:{port}"
    joining = [start(servers, name, "--join", url) for name in ("n2", "n3")]

    start(servers, "n1", "--voters", str(voters), "--listen-client-urls", url).ready()

    for node in joining:
        node.wait_for("the cluster decides whether this member votes")
    with raftkv.connect(url) as kv:
        wait_for(lambda: sum(not member.is_learner for member in kv.members()) == voters, timeout_s=30)


@pytest.mark.long
def test_a_node_with_a_plain_and_a_tls_port_joins_at_a_plain_one_and_votes(servers, tmp_path):
    cert, key = Authority(tmp_path / "ca").issue("n2", hosts=["127.0.0.1"])
    urls = "http://127.0.0.1:{},https://127.0.0.1:{}".format(*servers.ports(2))
    flags = ("--listen-client-urls", urls, f"--cert-file={cert}", f"--key-file={key}")

    joined = start(servers, "n2", "--join", f"http://{start(servers, 'n1').ready().endpoint}", *flags)

    assert joined.wait_for("is a voting member now")
