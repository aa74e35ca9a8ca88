"""`raftkv doctor` checks the steps of a rotation of the secret, and names a member with another secret."""

import pytest

from raftkv.diagnosis.doctor.cluster import Trouble
from raftkv.diagnosis.doctor.finding import Level
from raftkv.diagnosis.doctor.summary import examine
from raftkv.net.hindrance import FailureKind
from raftkv.pb.report_pb2 import Login
from tests.diagnosis.doctor.reports import REFUSED, cluster_of, healthy, mentions, without

OLD, BOTH, NEW = ["0ld"], ["new", "0ld"], ["new"]
REFUSES = Trouble("it has another secret", FailureKind.OTHER_SECRET)


def with_lines(*lines):
    reports = healthy()
    for report, own in zip(reports.values(), lines, strict=True):
        report.secret.fingerprints.extend(own)
    return reports


def with_login(*seen, **fields):
    reports = with_lines(BOTH, BOTH, BOTH)
    for report, line in zip(reports.values(), seen, strict=True):
        report.secret.logins.add(name="shop.1", line=line, **fields)
    return reports


def of_secret(reports):
    return [one for one in examine(cluster_of(reports)) if one.check == "secret"]


@pytest.mark.parametrize("lines", [(OLD, OLD, OLD), (OLD, OLD, []), ([], [], [])])
def test_outside_a_rotation_there_is_no_finding(lines):
    assert not examine(cluster_of(with_lines(*lines)))


@pytest.mark.parametrize(
    ("lines", "facts"),
    [
        ((BOTH, BOTH, OLD), ["n3 has not got the new line"]),
        ((BOTH, NEW, NEW), ["n1 has the older line", "n2 and n3 have retired it"]),
        ((BOTH, BOTH, ["other", "0ld"]), ["secret add ran on each host", "n1 and n2 have new", "n3 has other"]),
        ((BOTH, BOTH, []), ["cannot be checked", "n3 has release 0.15"]),
    ],
)
def test_members_with_other_or_unknown_lines_are_named(lines, facts):
    (finding,) = of_secret(with_lines(*lines))

    assert finding.level is Level.WARNING
    assert mentions(finding.what, *facts)


def test_retiring_is_safe_if_any_member_has_seen_each_login_with_the_newer_line():
    (finding,) = of_secret(with_login(Login.UNKNOWN, Login.NEWER, Login.UNKNOWN))

    assert (finding.level, "secret retire is safe" in finding.what) == (Level.NOTE, True)


@pytest.mark.parametrize(
    ("line", "is_connected", "fact"),
    [(Login.OLDER, True, "are in use"), (Login.OLDER, False, "were used"), (Login.UNKNOWN, False, "were not used")],
)
def test_a_login_that_is_older_or_unused_forbids_retiring(line, is_connected, fact):
    (finding,) = of_secret(with_login(Login.UNKNOWN, line, Login.UNKNOWN, is_connected=is_connected))

    assert finding.level is Level.WARNING
    assert mentions(finding.what, fact, "shop.1")


def test_a_revoked_login_does_not_count_although_a_lagging_member_still_has_it():
    reports = with_lines(BOTH, BOTH, BOTH)
    reports["n3"].applied_index -= 1
    reports["n3"].secret.logins.add(name="shop.1", line=Login.OLDER)

    assert [one.level for one in of_secret(reports)] == [Level.NOTE]


def test_retiring_is_not_called_safe_while_a_member_is_down():
    reports = with_login(Login.NEWER, Login.NEWER, Login.NEWER)
    without("n3", reports)

    (finding,) = of_secret(reports)

    assert mentions(finding.what, "cannot be checked", "n3 has sent no report")


@pytest.mark.parametrize("absent", [["n3"], ["n2", "n3"]])
@pytest.mark.parametrize("trouble", [REFUSES, REFUSED])
def test_only_a_member_that_runs_is_blamed_on_its_secret(trouble, absent):
    reports = with_lines(OLD, OLD, OLD)
    for name in absent:
        without(name, reports, trouble)

    first, *_ = examine(cluster_of(reports))

    assert ("another secret" in first.what + first.mend) == (trouble is REFUSES)
    assert first.mend.startswith("start") == (trouble is REFUSED)


@pytest.mark.parametrize(("other", "is_named"), [(FailureKind.SILENCE, True), (FailureKind.CLOSED_PORT, False)])
def test_one_link_is_enough_to_name_another_secret_unless_the_member_has_stopped_since(other, is_named):
    reports = with_lines(OLD, OLD, OLD)
    without("n3", reports, REFUSES)
    reports["n2"].links[-1].hindrance = other

    assert ("another secret" in examine(cluster_of(reports))[0].what) == is_named
