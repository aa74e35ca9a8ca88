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
