"""Which certificates of clients count as ending."""

import pytest

from raftkv.net.listeners.exchange import Identity
from raftkv.net.listeners.seen_certificates import DAY_S, NAMES_MAX, REPORTED_MAX, SeenCertificates


class Member:
    """Its clock counts days."""

    def __init__(self, day=0.0):
        self.day = day
        self.seen = SeenCertificates(lambda: self.day * DAY_S)

    def connect(self, name="shop", *, begins=0.0, ends=365.0):
        identity = Identity(common_name=name, begins_at=begins * DAY_S, ends_at=ends * DAY_S)
        self.seen.opened(identity)
        return identity

    def ending(self, *, day):
        self.day = day
        return [one.name for one in self.seen.report() if one.is_ending]


@pytest.mark.parametrize(("lifetime", "quiet_on", "ending_on"), [(365, 350, 352), (30, 26.5, 27.5), (365, 0, 999)])
def test_a_connected_client_is_named_in_its_last_two_weeks_or_last_tenth(lifetime, quiet_on, ending_on):
    member = Member()
    member.connect(ends=lifetime)

    assert (member.ending(day=quiet_on), member.ending(day=ending_on)) == ([], ["shop"])


def test_a_renewal_counts_although_the_old_connection_stays_and_the_new_one_ends():
    member = Member(day=360)
    member.connect()

    member.seen.closed(member.connect(begins=360, ends=725))

    assert not member.ending(day=400)


def test_the_renewal_of_another_client_does_not_count():
    member = Member(day=360)
    member.connect()

    member.connect("backup", begins=360, ends=725)

    assert member.ending(day=360) == ["shop"]


def test_a_client_without_a_connection_counts_for_a_day():
    member = Member(day=360)

    member.seen.closed(member.connect())

    assert (member.ending(day=360.9), member.ending(day=361.1)) == (["shop"], [])


def test_a_certificate_for_a_day_counts_only_if_it_is_presented_in_its_last_tenth():
    member = Member(day=0.5)
    member.connect("punctual", ends=1)
    member.day = 0.95
    member.connect("late", ends=1)

    assert member.ending(day=0.95) == member.ending(day=30) == ["late"]


@pytest.mark.parametrize("is_older", [None, False, True])
def test_a_login_is_not_reported_as_a_certificate_and_so_raises_no_alert(is_older):
    seen, login = SeenCertificates(), Identity(common_name="shop.1", is_from_secret=True, is_of_older_line=is_older)

    seen.opened(login)
    seen.closed(login)

    assert seen.report() == []


def test_of_many_names_the_first_to_end_and_the_last_issued_are_reported():
    member = Member(day=360)
    for number in range(NAMES_MAX):
        member.connect(f"ending {number}", ends=366)
        member.connect(f"other {number}", begins=300, ends=900)
    member.connect("urgent", ends=361)
    member.connect("renewed", begins=360, ends=725)

    names = [one.name for one in member.seen.report()]

    assert (len(names), names[0], names[REPORTED_MAX]) == (2 * REPORTED_MAX, "urgent", "renewed")
