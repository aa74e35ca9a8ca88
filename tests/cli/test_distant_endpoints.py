"""Nine distant endpoints with TLS work like one. A ninth of the dial timeout would not suffice for a handshake.

docs/glossary.md explains *tie-breaker*, *timeline* and *secret*. `relays_to` puts TCP relays with adjustable faults
before servers.
"""

from contextlib import closing
from functools import partial

import pytest

from raftkv import connect
from raftkv.backup.source import Source
from raftkv.cli.certificate_flags import secret_of
from raftkv.cli.clients import caller_of
from raftkv.cli.options import Settings
from raftkv.net.client_tls import ClientTls
from raftkv.net.secret_certificates import login_pem
from raftkv.server.tie_breakers import etcd
from tests.client.bad_network import relays_to
from tests.server.process import servers_in
from tests.shipped_members import create_secret
from tests.support import WAIT_S

pytestmark = pytest.mark.long

DIAL_S = 7.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """The endpoint of a node, its secret, and a login file."""
    directory = tmp_path_factory.mktemp("closed")
    secret, login = create_secret(directory), directory / "login"
    with servers_in(directory) as servers:
        endpoint = servers.start("--secret-file", str(secret)).ready().endpoint.removeprefix("https://")
        login.write_bytes(login_pem(secret_of(str(secret)), "root", [f"https://{endpoint}"]))
        yield endpoint, secret, login


@pytest.fixture
def far(cluster):
    with relays_to([cluster[0]] * 9) as network:
        network.round_trip_s = 0.3
        yield network


def test_commands_reach_nine_distant_endpoints(raftkv, cluster, far):
    flags = (f"--endpoints={','.join(far.endpoints)}", f"--dial-timeout={DIAL_S}s", f"--command-timeout={WAIT_S}s")
    run = partial(raftkv, *flags, f"--login={cluster[2]}")

    assert run("put", "shop/a", "once").out == b"OK\n"
    assert run("history", "shop/a").out.count(b"once") == 1


def test_the_python_client_reaches_nine_distant_endpoints(cluster, far):
    with connect(far.endpoints, login=cluster[2], timeout=WAIT_S) as kv:
        kv.put("shop/b", "once")

        assert kv.require("shop/b").version == 1


def test_the_backup_reads_and_can_report_at_nine_distant_endpoints(cluster, far, monkeypatch):
    monkeypatch.setattr("raftkv.backup.source.TIMEOUT_MIN_S", WAIT_S)
    secret = {"secret_file": str(cluster[1]), "has_secret": True}
    settings = Settings(endpoints=tuple(far.endpoints), dial_timeout=DIAL_S, command_timeout=WAIT_S, **secret)
    with caller_of(settings) as caller:
        members = Source(caller)
        timeline = members.present()
        caller.close()

        assert members.read(timeline, timeline.start, 0).header.cluster_id == timeline.cluster_id
        caller.close()
        assert sorted(caller.reachable()) == sorted(far.endpoints)


def test_the_tie_breaker_does_not_dial_all_of_nine_distant_endpoints(cluster, far, monkeypatch):
    monkeypatch.setattr(etcd, "ROUNDS_S", (0.8, DIAL_S))
    endpoints = [f"https://{endpoint}" for endpoint in far.endpoints]
    with closing(etcd.EtcdKey(endpoints, "shop/tie", tls=ClientTls.of_login(cluster[2], "login"))) as key:
        assert key.read() is None

    assert len(far.accepted_at) < len(endpoints)
