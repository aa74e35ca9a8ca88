"""One round with faults of name servers, logs and certificates, and a control. `tests.nemesis.survivors` runs more."""

import random

import pytest

from tests.nemesis.surroundings import NAME_FAULTS, named_site
from tests.nemesis.survivors import TTL_S, Fire, play
from tests.rigs.resolver import with_resolver
from tests.sim.checkers import Violation


@pytest.mark.parametrize(
    "fire",
    [
        Fire("pause-leader", "silent", "blocked", "blocked", restarts=True),
        pytest.param(Fire("kill-leader", "servfail", "hanging", "hanging"), marks=pytest.mark.before_release),
    ],
)
@with_resolver()
def test_writes_and_locks_outlast_the_leader_and_its_surroundings(resolver, tmp_path, fire):
    with named_site(resolver, tmp_path) as site:
        play(site, resolver, fire, random.Random(1), pause_max_s=TTL_S - 1)  # The host might be busy.


@pytest.mark.before_release
@with_resolver()
def test_the_nemesis_notices_clients_that_cannot_find_the_survivors(resolver, tmp_path):
    NAME_FAULTS["erased"] = lambda resolver: resolver.set("nxdomain")

    with named_site(resolver, tmp_path) as site, pytest.raises(Violation, match=r"no lock is lost|writes continue"):
        play(site, resolver, Fire("kill-leader", "erased"), random.Random(1))
