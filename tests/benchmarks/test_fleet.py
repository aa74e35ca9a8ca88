"""Small fleets on the production installation. The tests assert counts, because times depend on the host.

A *fleet* is a large number of clients that hold leases. `production` runs three members with TLS and users, called a
*site*.
"""

import json
import subprocess
import sys

import pytest

import raftkv
from benchmarks.fleet.rig import Shape, running_fleet
from benchmarks.fleet.scenarios import kill_leader
from raftkv.pb import paths
from tests.needs import needs
from tests.rigs.production import production
from tests.versions.releases import ROOT

PATIENT = ("--heartbeat-interval=300", "--election-timeout=3000")
"""With these flags, a busy host causes no election."""


@pytest.mark.long
def test_the_production_rig_has_tls_between_members_users_and_history():
    with production(history=250) as site:
        with site.caller() as caller:
            peer_urls = [member.peerURLs[0] for member in caller.call(paths.MEMBER_LIST).members]
        with raftkv.connect(site.endpoints, **site.files("root")) as kv:
            last = kv.get("data/249")
        with raftkv.connect(site.endpoints, **site.files("shop")) as kv:
            kv.put("shop/mode", "blue")
            with pytest.raises(raftkv.PermissionDenied):
                kv.get("data/249")

    assert [url.partition(":")[0] for url in peer_urls] == ["https"] * 3
    assert last is not None


@needs("etcdctl")
async def test_all_clients_are_served_and_keep_their_leases_when_the_leader_is_killed():
    shape = Shape(clients=30, history=5000, with_password=True, python_clients=1, etcdctl_clients=1)

    async with running_fleet(shape, flags=PATIENT) as fleet:
        outcome = await fleet.measure(kill_leader, limit_s=60)

    assert (outcome.unserved, outcome.lost_leases, outcome.needless_elections) == (0, 0, 0)
    assert outcome.logins > 0


@needs("etcdctl")
async def test_the_benchmark_counts_lost_leases_and_needless_elections():
    async def revoke_leases_and_move_the_leader(fleet):
        leader = await fleet.leader()
        with fleet.site.caller(leader) as caller:
            for lease in caller.call(paths.LEASE_LEASES).leases:
                caller.call(paths.LEASE_REVOKE, ID=lease.ID)
            members = caller.call(paths.MEMBER_LIST).members
            caller.call(paths.MOVE_LEADER, targetID=next(one.ID for one in members if one.name != leader))

    shape = Shape(clients=5, is_balanced=True, python_clients=1, etcdctl_clients=1)

    async with running_fleet(shape, flags=PATIENT) as fleet:
        outcome = await fleet.measure(revoke_leases_and_move_the_leader)

    assert (outcome.lost_leases, outcome.real_lost_leases, outcome.needless_elections) == (7, 2, 1)


@pytest.mark.before_release
@needs("etcd", "etcdctl", "git")
@pytest.mark.parametrize("system", ["raftkv", "release", "etcd"])
def test_a_small_fleet_keeps_its_leases_in_a_rolling_restart_of_each_system(system):
    command = [sys.executable, "-m", "benchmarks.fleet", "--json", "--scenario=rolling", "--clients=30"]

    output = subprocess.run([*command, f"--column={system}"], cwd=ROOT, stdout=subprocess.PIPE, check=False).stdout

    (cell,) = json.loads(output)["cells"]
    assert (cell["unserved"], cell["lost_leases"]) == (0, 0)
