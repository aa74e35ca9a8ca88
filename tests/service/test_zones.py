"""Gunicorn in three zones, with mutual TLS and a user who has one prefix. Clients and members use host names.

Each instance runs under a *wrapper*, `raftkv lock --service`, so that only one is active. A `Term` is a period in
which one instance has worked. `with_resolver` runs a test in a process with name servers that the test controls.
"""

import random
import sys
import time

import pytest

from tests.nemesis.surroundings import named_site
from tests.rigs.resolver import with_resolver
from tests.service.faults import ENDING_THE_WRAPPER, OF_HOST, OF_STORE, OF_ZONE, fault
from tests.service.hosts import Term, seconds_with_none_and_two, service_hosts
from tests.support import PROGRAM_S, memory_directory, wait_for

TTL_S = 5
STOP_S = {"a": 0, "b": 1, "c": 4}
"""The workers of the last zone need longer than their notice."""
KINDS = (*OF_HOST, *OF_ZONE, *OF_STORE)


def test_the_record_shows_gaps_and_overlaps():
    terms = [Term(0, 4, "a"), Term(3, 6, "b"), Term(8, 20, "a")]

    assert seconds_with_none_and_two(terms, 1, 10) == (2, 1)


@pytest.mark.parametrize(
    ("seed", "kinds"),
    [
        (0, ("zone-cut", "server-killed", "store-killed")),
        *(pytest.param(seed, 2 * KINDS, marks=pytest.mark.before_release) for seed in range(1, 6)),
    ],
)
@with_resolver()
def test_two_instances_never_work_at_once_and_one_always_returns(resolver, tmp_path, seed, kinds):
    def wrapper(relays):
        named = [relay.replace("localhost", name) for relay, name in zip(relays, resolver.records, strict=True)]
        flags = [f"--endpoints={','.join(named)}", *site.etcdctl("shop")[2:], f"--ttl={TTL_S}"]
        return [sys.executable, "-m", "raftkv", "lock", "--service", *flags, "shop/web"]

    rng = random.Random(seed)
    with (
        named_site(resolver, tmp_path) as site,
        memory_directory("service") as directory,
        service_hosts(directory, site.endpoints, wrapper, STOP_S) as hosts,
    ):
        for kind in rng.sample(kinds, len(kinds)):
            time.sleep(rng.random())
            survive(kind, hosts, site.cluster, outage_s=TTL_S * rng.uniform(1, 2))

            _, two_s = seconds_with_none_and_two(hosts.terms(), 0, time.monotonic())
            assert two_s == 0, (kind, hosts.terms())
            for host in hosts.by_name.values():
                assert host.wrapper.poll() is None, (kind, host.log.read_text())


def survive(kind, hosts, cluster, outage_s):
    """Inject a fault, and wait for a new instance. Only then is a wrapper that the fault has ended started again."""
    active = hosts.wait_for_work()
    began = time.monotonic()
    with fault(kind, active, cluster):
        if kind in OF_STORE:
            time.sleep(outage_s)
        else:
            hosts.wait_for_work(begun_after=began)
    successor = hosts.wait_for_work(begun_after=began)
    sys.stderr.write(f"{kind}: from {active.name} to {successor.name} in {hosts.terms()[-1].first - began:.1f} s\n")
    if kind in ENDING_THE_WRAPPER:
        active.wrapper.wait(PROGRAM_S)
        wait_for(lambda: not active.processes(), f"the end of all processes after {kind}")
        active.start()
