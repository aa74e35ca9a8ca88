"""`raftkv doctor --may-stop NAME --wait LIMIT` waits only if that can help.

`healthy` builds the reports of a healthy cluster, and `without` those with one dead member.
"""

from __future__ import annotations

import re
from typing import Any

import pytest

from raftkv.cli.diagnosis import doctor
from raftkv.cli.diagnosis.reports import NoAnswer
from raftkv.cli.exits import Failure
from tests.diagnosis.doctor.reports import REFUSED, cluster_of, healthy, without

LONG_S = 1000.0


class Scripted:
    """Replaces the members: their reports in order, and then always the last one."""

    def __init__(self, *answers: Any) -> None:
        self._answers = list(answers)

    def ask(self) -> Any:
        answer = self._answers.pop(0) if len(self._answers) > 1 else self._answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "ASK_AGAIN_S", 0.0)


def lacking_n3() -> Any:
    reports = healthy()
    without("n3", reports)
    return cluster_of(reports, {3: REFUSED})


def test_doctor_wait_ends_when_the_missing_member_returns(capfd: pytest.CaptureFixture[str]) -> None:
    members: Any = Scripted(lacking_n3(), NoAnswer("no node answers"), lacking_n3(), cluster_of(healthy()))

    _, verdict = doctor.verdict_within(LONG_S, members, "n2")

    assert verdict.may_stop
    assert re.match(r"waiting: .*n3", capfd.readouterr().err)


@pytest.mark.long
def test_doctor_wait_ends_at_its_timeout() -> None:
    missing: Any = Scripted(lacking_n3())
    assert not doctor.verdict_within(0.01, missing, "n2")[1].may_stop

    silent: Any = Scripted(NoAnswer("no node answers"))
    with pytest.raises(NoAnswer):
        doctor.verdict_within(0.01, silent, "n2")


def test_doctor_wait_ends_at_once_if_waiting_does_not_help() -> None:
    two: Any = Scripted(cluster_of(healthy("n1 n2")))
    assert not doctor.verdict_within(LONG_S, two, "n2")[1].may_stop
    with pytest.raises(Failure, match='no member "n9"; allowed: n1, n2'):
        doctor.verdict_within(LONG_S, two, "n9")

    older: Any = Scripted(Failure("127.0.0.1:2379: not a raftkv server, or an older one"))
    with pytest.raises(Failure, match="an older one"):
        doctor.verdict_within(LONG_S, older, "n2")


def busy(*, committed, of_n3, n3_reports=True):
    """If n3 reports, it has received all entries, and applied `of_n3`. Otherwise it has received `of_n3`."""
    reports = healthy()
    for report in reports.values():
        report.commit_index = report.applied_index = committed
    reports["n1"].followers[0].match_index = committed
    reports["n1"].followers[1].match_index = committed if n3_reports else of_n3
    reports["n3"].applied_index = of_n3
    if not n3_reports:
        del reports["n3"]
    return cluster_of(reports)


@pytest.mark.parametrize("n3_reports", [True, False])
def test_a_follower_that_keeps_up_with_the_load_counts_without_waiting(capfd, n3_reports):
    looks = [busy(committed=index, of_n3=index - 10, n3_reports=n3_reports) for index in (1000, 1100)]

    assert doctor.verdict_within(0.0, Scripted(*looks), "n1")[1].may_stop
    assert capfd.readouterr().err == ""


@pytest.mark.parametrize("n3_reports", [True, False])
def test_a_follower_that_is_seconds_behind_does_not_count_although_it_lacks_few_entries(n3_reports):
    looks = [busy(committed=index, of_n3=index - 101, n3_reports=n3_reports) for index in (1000, 1100)]

    verdict = doctor.verdict_within(0.0, Scripted(*looks), "n1")[1]

    assert not verdict.may_stop
    assert "n3 is still catching up" in verdict.why
    assert doctor.verdict_within(0.0, Scripted(*looks), "n3")[1].may_stop
    assert doctor.verdict_within(LONG_S, Scripted(*looks, busy(committed=1200, of_n3=1100)), "n1")[1].may_stop
