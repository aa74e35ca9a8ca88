"""Long tests that CI leaves to `make test-release`: soaks, other platforms, foreign systems, and tests of the test rigs.

Run them also after a change of what they cover.
"""

PATHS = (
    "tests/benchmarks/test_compare.py",
    "tests/benchmarks/test_disaster.py",
    "tests/benchmarks/test_http2.py",
    "tests/benchmarks/test_replacement.py",
    "tests/benchmarks/test_soak.py",
    "tests/compat/test_suites.py",
    "tests/docs/test_newcomer.py",
    "tests/growth/",
    "tests/kubernetes/",
    "tests/macos/",
    "tests/nemesis/test_controls.py",
    "tests/nemesis/test_lock_control.py",
    "tests/sim/test_known_bugs.py",
    "tests/sim/test_shrink.py",
    "tests/storage_faults/test_crash_points.py",
    "tests/storage_faults/test_damage.py",
    "tests/storage_faults/test_disk_errors.py",
    "tests/test_interpreters.py",
    "tests/year/",
)

SAMPLED = (
    "tests/adapters/test_example.py",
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
    "tests/versions/test_rare_ways.py",
    "tests/versions/test_rebuilding.py",
    "tests/versions/test_recovery.py",
    "tests/versions/test_scheduling.py",
    "tests/versions/test_spares.py",
    "tests/versions/test_tie_breaker.py",
)
"""CI runs each long test of these paths, but only with some of its seeds or parameters."""
SAMPLE_EVERY = 4


def outside_sample(names):
    """Return the IDs of the cases that CI leaves out. It keeps the last one of each test, such as the newest release."""
    cases = {}
    for name in names:
        if name.startswith(SAMPLED):
            cases.setdefault(name.partition("[")[0], []).append(name)
    return {name for same in cases.values() for place, name in enumerate(reversed(same)) if place % SAMPLE_EVERY}
