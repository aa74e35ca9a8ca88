"""`.ci/run` leaves out only the parts that the commit has passed. A stand-in for `.ci/part` notes what runs."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.needs import needs
from tests.parts import FOLDERS, PARTS, TESTS, part_of

CI = Path(__file__).parents[1] / ".ci"
CLONE = """
commit() { git add .; git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m "$1"; }
release() { mkdir -p raftkv; echo "RELEASE: Final = \\"$1\\"" >raftkv/build_version.py; commit "$1"; }
passed() { .ci/passed "$@"; }
git init -q; echo .raftkv >.gitignore; mkdir .raftkv; release 1.0.0
"""
PART = """#!/bin/sh
[ "$1" != "${INTERRUPTED-}" ] || kill -INT 0
[ "$1" != "${FAILING-}" ]
"""


@pytest.fixture
def after(tmp_path):
    """Runs a script in a new clone."""
    shutil.copytree(CI, tmp_path / ".ci")
    (tmp_path / ".ci/part").write_text(PART)

    def run(script):
        command = ["sh", "-ec", CLONE + script]
        return subprocess.run(command, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True)

    return run


@needs("git")
@pytest.mark.parametrize(
    ("history", "answer"),
    [
        ("true", "no"),
        ("passed record store true", "yes"),
        ("passed record clients true", "no"),
        ("passed record store true; if passed record store false; then exit 1; fi", "no"),
        ("passed record store true; commit second", "no"),
        ("passed record store true; touch new", "no"),
        ("touch new; passed record store true; rm new", "no"),
        ("passed record store touch new; rm new", "no"),
        ("ROTATION=other .ci/passed record store true", "no"),
        ("export CI_PASSED=$(git rev-parse --short HEAD)", "yes"),
        ("export CI_PASSED=$(git rev-parse HEAD); commit second", "no"),
        ("export CI_PASSED=$(git rev-parse HEAD); touch new", "no"),
        ("export CI_PASSED=HEAD", "no"),
        ("export CI_PASSED=unknown; touch new", "no"),
    ],
)
def test_only_a_good_run_on_the_unchanged_commit_counts_as_passed(after, history, answer):
    done = after(f"{history}\n.ci/run | grep -qx '==== store' && echo no || echo yes")

    assert done.stdout.strip() == answer, done.stderr


def parts_run(done):
    return [line.removeprefix("==== ") for line in done.stdout.splitlines() if line.startswith("==== ")]


def table(done):
    return {line.split()[0]: line.split()[1] for line in done.stdout.splitlines() if line.startswith("  ")}


@needs("git")
def test_a_failed_part_fails_the_run_after_the_other_parts(after):
    done = after("FAILING=store .ci/run")

    assert done.returncode == 1
    assert table(done) == dict.fromkeys(PARTS, "passed") | {"store": "FAILED"}


@needs("git")
@pytest.mark.parametrize(
    ("first", "unfinished"), [("FAILING=store", ["store"]), ("INTERRUPTED=clients", ["clients", "faults"])]
)
def test_a_second_run_continues_with_the_unfinished_parts(after, first, unfinished):
    done = after(f"{first} setsid --wait .ci/run >.raftkv/first || .ci/run")

    assert (done.returncode, parts_run(done)) == (0, unfinished)
    assert table(done) == dict.fromkeys(PARTS, "passed")


@needs("git")
def test_a_named_part_runs_again(after):
    assert parts_run(after(".ci/run >.raftkv/first; .ci/run store")) == ["store"]


@needs("git")
def test_an_unknown_part_is_refused_before_any_runs(after):
    done = after(".ci/run store test-release")

    assert (done.returncode, done.stdout) == (2, "")
    assert "parts: rest store" in done.stderr


@needs("git")
def test_a_release_runs_its_own_parts_also_if_ci_has_passed_elsewhere(after):
    done = after("CI_PASSED=$(git rev-parse HEAD) .ci/run release")

    assert set(table(done)) - set(parts_run(done)) == set(PARTS)
    assert {f"release-{part}" for part in PARTS} < set(parts_run(done))


@needs("git")
@pytest.mark.parametrize(("release", "status"), [("1.0.0rc1", 1), ("1.10.0", 1), ("1.0.1", 0), ("1.0.10", 0)])
def test_a_failed_benchmark_stops_a_minor_release_and_a_patch_release_measures_nothing(after, release, status):
    assert after(f"release {release}; FAILING=benchmarks .ci/run release").returncode == status


@needs("git")
def test_a_tag_makes_the_release_build_its_files_again(after):
    assert parts_run(after(".ci/run release >.raftkv/first; git tag v1.0.0; .ci/run release")) == ["dist"]


@pytest.mark.parametrize(
    ("file", "part"),
    [
        ("server/space/test_a.py", "store"),
        ("server/page/test_a.py", "clients"),
        ("new/server/test_a.py", "rest"),
        ("test_a.py", "rest"),
    ],
)
def test_the_innermost_listed_folder_decides_the_part_of_a_file(file, part):
    assert part_of(TESTS / file) == part


def test_the_folders_of_all_parts_exist():
    assert [folder for folders in FOLDERS.values() for folder in folders if not (TESTS / folder).is_dir()] == []
