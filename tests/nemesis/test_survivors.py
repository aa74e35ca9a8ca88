"""One round with faults of name servers, logs and certificates, and a control. `tests.nemesis.survivors` runs more.

A round of the nemesis injects faults under load, and checks the results. A *control* plants a bug that it must find. A
member's *surroundings* are its name servers, logs and certificate files. `with_resolver` runs a test in a process with
name servers that the test controls.
"""

import itertools
import random
from unittest.mock import patch

import pytest

from tests.nemesis.surroundings import DOMAIN, named_endpoints, named_site
from tests.nemesis.survivors import TTL_S, RoundFaults, play
from tests.rigs.resolver import with_resolver
from tests.sim.checkers import Violation


@pytest.mark.parametrize(
    "fire",
    [
        RoundFaults("pause-leader", "silent", "blocked", "blocked", restarts=True),
        pytest.param(RoundFaults("kill-leader", "servfail", "hanging", "hanging"), marks=pytest.mark.before_release),
    ],
)
@with_resolver()
def test_writes_and_locks_outlast_the_leader_and_its_surroundings(resolver, tmp_path, fire):
    with named_site(resolver, tmp_path) as site:
        play(site, resolver, fire, random.Random(1), pause_max_s=TTL_S - 1)  # The host might be busy.


@pytest.mark.before_release
@with_resolver()
def test_the_nemesis_notices_clients_that_cannot_find_the_survivors(resolver, tmp_path):
    known = itertools.cycle(("n1", "n2", "n3"))

    def with_one_known_name(site, resolver, suffix):
        endpoints = named_endpoints(site, resolver, suffix)
        for name in {*site.cluster.names} - {next(known)}:
            del resolver.records[f"{name}{suffix}.{DOMAIN}"]
        return endpoints

    with (
        patch("tests.nemesis.survivors.named_endpoints", with_one_known_name),
        named_site(resolver, tmp_path) as site,
        pytest.raises(Violation, match=r"no lock is lost|writes continue"),
    ):
        play(site, resolver, RoundFaults("kill-leader"), random.Random(1))
