"""`raftkv doctor` names open ports, members that ask less, empty passwords, and ending certificates of clients.

docs/glossary.md explains *secret*. `healthy` builds the reports of a healthy cluster.
"""

import pytest

from raftkv.diagnosis.doctor.finding import Level
from raftkv.diagnosis.doctor.quorum import may_stop
from raftkv.diagnosis.doctor.summary import examine
from raftkv.pb.report_pb2 import Exposure, Port
from tests.diagnosis.doctor.reports import NOW, cluster_of, healthy, mentions

DAY_S = 86_400
PLAIN = Port(url="http://0.0.0.0:2379", protection=Port.NONE, is_open=True)
TLS = Port(url="https://0.0.0.0:2379", protection=Port.TLS)
MUTUAL = Port(url="https://0.0.0.0:2379", protection=Port.CERTIFICATE)
OPEN_PEERS = Port(url="http://0.0.0.0:2380", is_for_peers=True, protection=Port.NONE, is_open=True)
CLOSED_PEERS = Port(url="https://0.0.0.0:2380", is_for_peers=True, protection=Port.CERTIFICATE)


def with_ports(*ports, third=None, **fields):
    reports = healthy()
    for name, report in reports.items():
        report.exposure.CopyFrom(Exposure(ports=third if third is not None and name == "n3" else ports, **fields))
    return cluster_of(reports)


@pytest.mark.parametrize("ports", [(), (TLS, CLOSED_PEERS), (MUTUAL, CLOSED_PEERS), (CLOSED_PEERS,)])
def test_loopback_and_closed_ports_are_no_finding(ports):
    assert not examine(with_ports(*ports, has_users=True))


def test_a_member_that_reports_no_ports_does_not_ask_less():
    assert not examine(with_ports(MUTUAL, CLOSED_PEERS, third=[]))


def test_a_cluster_that_is_open_throughout_gets_two_notes():
    peers, clients = examine(with_ports(PLAIN, OPEN_PEERS))

    assert (peers.level, clients.level) == (Level.NOTE, Level.NOTE)
    assert mentions(peers.what, "n1 at http://0.0.0.0:2380", "n2", "n3")
    assert mentions(clients.what, "n1 at http://0.0.0.0:2379", "n2", "n3")
    assert mentions(clients.mend, "raftkv secret create", "--secret-file")


@pytest.mark.parametrize(("is_insecure", "level"), [(False, Level.WARNING), (True, Level.NOTE)])
@pytest.mark.parametrize(("clients", "has_users"), [(TLS, True), (MUTUAL, False)])
def test_an_open_peer_port_that_undoes_a_protection_is_a_warning_unless_chosen(clients, has_users, is_insecure, level):
    cluster = with_ports(clients, OPEN_PEERS, has_users=has_users, is_insecure=is_insecure)

    (finding,) = examine(cluster)

    assert (finding.check, finding.level) == ("open-port", level)
    assert may_stop(cluster, cluster.members[1]).may_stop


@pytest.mark.parametrize(("is_insecure", "level"), [(False, Level.WARNING), (True, Level.NOTE)])
@pytest.mark.parametrize(
    ("usual", "third"), [(MUTUAL, [PLAIN]), (MUTUAL, [MUTUAL, PLAIN]), (MUTUAL, [TLS]), (TLS, [PLAIN])]
)
def test_a_member_that_asks_less_is_named_once(usual, third, is_insecure, level):
    (finding,) = examine(with_ports(usual, CLOSED_PEERS, third=[*third, CLOSED_PEERS], is_insecure=is_insecure))

    assert (finding.check, finding.level) == ("weaker-member", level)
    assert mentions(finding.what, "n3", third[-1].url, "n1 and n2")


@pytest.mark.parametrize(
    ("fields", "words", "level"),
    [
        ({"users": ["root", "app"], "count": 2}, "root and app", Level.WARNING),
        ({"users": ["app"], "count": 12}, "app and 11 more", Level.NOTE),
        ({"unchecked": 500}, "500 users", Level.NOTE),
    ],
)
def test_empty_passwords_are_named(fields, words, level):
    reports = healthy()
    reports["n1"].empty_passwords.MergeFrom(type(reports["n1"].empty_passwords)(**fields))

    (finding,) = examine(cluster_of(reports))

    assert (finding.check, finding.level) == ("password", level)
    assert words in finding.what


@pytest.mark.parametrize(("days", "word"), [(3, "expires"), (-3, "expired")])
def test_an_ending_certificate_of_a_client_is_named_once(days, word):
    reports = healthy()
    for report in reports.values():
        report.client_certificates.add(name="shop", ends_at=NOW + days * DAY_S, is_ending=report.name != "n2")

    (finding,) = examine(cluster_of(reports))

    assert mentions(finding.what, "shop", word)
    assert finding.level is Level.WARNING


def test_a_later_certificate_at_another_member_ends_the_finding():
    reports = healthy()
    reports["n1"].client_certificates.add(name="shop", ends_at=NOW + 365 * DAY_S)
    reports["n2"].client_certificates.add(name="shop", ends_at=NOW + DAY_S, is_ending=True)

    assert not examine(cluster_of(reports))
