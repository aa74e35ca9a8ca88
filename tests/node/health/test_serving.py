"""A member refuses late, and ends a stream early only if its client resumes it.

A member is *impaired* after a short stall, and *refusing* after a long one; see `raftkv.node.health.serving`.
"""

import pytest

from raftkv.errors import NO_LEADER
from raftkv.node.health.serving import ISOLATED, NO_QUORUM, Impairment, Serving

DISK = "its disk does not respond"


def after(seconds, reason, *, timeout_s=0.3):
    serving = Serving(timeout_s=timeout_s)
    serving.tick(0.0, Impairment(), has_leader=True)
    serving.tick(seconds, Impairment(reason, seconds), has_leader=reason == DISK)
    return serving


@pytest.mark.parametrize("reason", ["", DISK, ISOLATED, NO_QUORUM])
def test_a_short_stall_ends_only_streams_that_resume_at_a_better_member(reason):
    serving = after(3.5, reason)

    assert serving.is_serving
    assert not serving.stream_refusal(requires_leader=True, resumes=False)
    is_moved = "use another member" in serving.stream_refusal(requires_leader=True, resumes=True)
    assert is_moved == (reason in (DISK, ISOLATED))


@pytest.mark.parametrize(("reason", "text"), [(DISK, DISK), (ISOLATED, NO_LEADER), (NO_QUORUM, NO_LEADER)])
def test_a_lasting_fault_refuses_requests_and_streams(reason, text):
    serving = after(4, reason)

    assert not serving.is_serving
    assert text in serving.refusal
    assert text in serving.stream_refusal(requires_leader=True, resumes=False)
    assert bool(serving.stream_refusal(requires_leader=False, resumes=False)) == (reason != NO_QUORUM)


def test_a_refusal_lasts_until_its_cause_has_ended():
    serving, states = after(4, DISK), []

    for impairment in (Impairment(DISK, 0.6), Impairment(), Impairment(DISK, 2)):
        serving.tick(0.1, impairment, has_leader=True)
        states.append(serving.is_serving)

    assert states == [False, True, True]


@pytest.mark.parametrize(("timeout_s", "text"), [(0.3, NO_LEADER), (2, "")])
def test_a_long_election_fails_only_calls_that_require_a_leader(timeout_s, text):
    assert after(5, "").is_serving
    serving = after(5.8, "", timeout_s=timeout_s)

    assert (serving.refusal, serving.stream_refusal(requires_leader=True, resumes=False)) == ("", text)


def test_a_member_does_not_serve_before_its_first_leader_or_with_wrong_data():
    serving = after(0, "")
    serving.is_data_wrong = True

    assert not serving.is_serving
    assert not Serving(timeout_s=0.3).is_serving


def test_balancers_are_sent_away_during_a_long_defragmentation_but_nothing_is_refused():
    serving, states = after(0, ""), []

    for is_defragmenting in (True, True, False, True):
        serving.is_defragmenting = is_defragmenting
        serving.tick(0.6, Impairment(), has_leader=True)
        states.append((serving.is_serving, serving.refusal))

    assert states == [(True, ""), (False, ""), (True, ""), (True, "")]


def test_a_member_that_is_cut_off_refuses_in_time_for_a_lease_of_seven_seconds():
    """limits.md names this TTL. A renewal after a third of it needs half a second at the next member."""
    assert after(7 * 2 / 3 - 0.5, ISOLATED).stream_refusal(requires_leader=False, resumes=False)
