"""Long tests that CI leaves to `make test-release`: soaks, other platforms, foreign systems, rare upgrades, tests of
the test rigs, and most of the slow scenarios.

Run them also after a change of what they cover.
"""

PATHS = (
    "tests/adapters/test_example.py::test_the_example_project_survives_a_bad_day",
    "tests/benchmarks/test_compare.py",
    "tests/benchmarks/test_disaster.py",
    "tests/benchmarks/test_http2.py",
    "tests/benchmarks/test_replacement.py",
    "tests/benchmarks/test_soak.py",
    "tests/cli/diagnosis/test_doctor_mends.py",
    "tests/client/scheduling/test_machine_kills.py",
    "tests/compat/test_suites.py",
    "tests/docs/test_newcomer.py",
    "tests/growth/",
    "tests/history/test_older_copies.py::test_an_older_copy_stays_refused_however_often",
    "tests/kubernetes/",
    "tests/lab/drill/test_signed_in.py",
    "tests/macos/",
    "tests/nemesis/test_controls.py",
    "tests/nemesis/test_lock_control.py",
    "tests/server/startup/test_restoring_etcd.py",
    "tests/sim/test_known_bugs.py",
    "tests/sim/test_shrink.py",
    "tests/storage_faults/test_crash_points.py",
    "tests/storage_faults/test_damage.py",
    "tests/storage_faults/test_disk_errors.py",
    "tests/storage_faults/test_lying_disk.py",
    "tests/test_exports.py",
    "tests/test_interpreters.py",
    "tests/transport/test_slow_links.py",
    "tests/versions/test_rare_ways.py",
    "tests/versions/test_rebuilding.py",
    "tests/versions/test_recovery.py",
    "tests/versions/test_spares.py",
    "tests/versions/test_tie_breaker.py",
    "tests/versions/test_upgrade.py::test_after_a_complete_upgrade",
    "tests/year/",
)

SAMPLED = (
    "tests/adapters/test_full_store.py",
    "tests/history/",
    "tests/lab/drill/",
    "tests/server/calls/test_bursts.py",
    "tests/server/startup/",
    "tests/sim/tier_",
    "tests/storage_faults/",
    "tests/tls/",
    "tests/versions/test_adapters.py",
    "tests/versions/test_member.py",
    "tests/versions/test_scheduling.py",
)
"""CI runs the long tests of these paths only with some of their seeds or parameters."""

SCENARIOS = (
    "tests/adapters/test_full_store.py",
    "tests/backup/test_ending.py",
    "tests/backup/test_process.py",
    "tests/benchmarks/",
    "tests/cli/diagnosis/",
    "tests/cli/etcdctl/test_check_and_mirror.py",
    "tests/cli/etcdctl/test_member.py",
    "tests/cli/etcdctl/test_users.py",
    "tests/cli/lab/",
    "tests/cli/serve/test_join.py",
    "tests/client/scheduling/test_outages.py",
    "tests/embedded/",
    "tests/failover/test_members.py",
    "tests/failover/test_spares.py",
    "tests/failover/test_unequal_members.py",
    "tests/failover/test_why.py",
    "tests/history/",
    "tests/lab/",
    "tests/server/calls/test_grpc_clients.py",
    "tests/server/flags/test_members.py",
    "tests/server/page/",
    "tests/server/services/test_drill.py",
    "tests/server/services/test_flight.py",
    "tests/server/startup/",
    "tests/server/test_etcdctl.py",
    "tests/server/test_peer_tls.py",
    "tests/server/test_stopping.py",
    "tests/state/auth/test_without_quorum.py",
    "tests/state/machine/test_disk_faults.py",
    "tests/storage_faults/test_full_disks.py",
    "tests/storage_faults/test_lost_disk.py",
    "tests/storage_faults/test_rebuilding.py",
    "tests/test_cluster_files.py",
    "tests/testing/",
    "tests/tls/",
    "tests/versions/test_scheduling.py",
)
"""Most long tests of these paths start their own processes. CI runs some tests of each file."""
SAMPLE_EVERY = 4


def outside_sample(names):
    """Return the IDs of the cases that CI leaves out. A test keeps its last case, such as the newest release, and a
    file its first test.
    """
    cases = _between_samples([name for name in reversed(names) if name.startswith(SAMPLED)], "[")
    return cases | _between_samples([name for name in names if name.startswith(SCENARIOS) and name not in cases], "::")


def _between_samples(names, separator):
    groups = {}
    for name in names:
        groups.setdefault(name.partition(separator)[0], []).append(name)
    return {name for group in groups.values() for place, name in enumerate(group) if place % SAMPLE_EVERY}
