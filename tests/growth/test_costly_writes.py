"""Writes near many keys cost what their own job needs.

The tests count the work, such as the Python lines that run, instead of timing it. `upkeep` does the state machine's
deferred work, such as compaction. docs/glossary.md explains *session*.
"""

from contextlib import closing

import pytest

from raftkv.errors import PermissionDenied
from raftkv.pb.store_pb2 import Command
from raftkv.state.auth import Caller
from raftkv.state.auth.caller import ALWAYS_VALID
from raftkv.state.mvcc import selection
from raftkv.version import CLUSTER_VERSION
from tests.growth.cost import lines_run
from tests.state.auth.support import user_changes
from tests.state.machine.support import apply, delete, open_machine, put

APP, ROOT = Caller("app", ALWAYS_VALID), Caller("root", ALWAYS_VALID)
KEYS = 6000


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path, map_bytes=1 << 26)) as machine:
        apply(machine, Command(raise_version=CLUSTER_VERSION), Command(lease_grant={"ID": 7, "TTL": 60}))
        yield machine


def fill(machine, prefix, lease=0):
    apply(machine, *(put(b"%b%05d" % (prefix, number), lease=lease) for number in range(KEYS)))


def enable_users(machine):
    changes = [*user_changes("root"), *user_changes("app"), {"user_grant_role": {"user": "root", "role": "root"}}]
    apply(machine, *(Command(auth=change) for change in (*changes, {"enable": {}})))


def test_a_txn_in_a_session_does_not_scan_the_prefix_whose_first_key_it_reads(machine, monkeypatch):
    fill(machine, b"s/")
    (opened,), walk, counts = apply(machine, Command(open_session={})), selection.walk, []

    def put_and_read(sequence):
        first = {"request_range": {"key": b"s/", "range_end": b"s0", "limit": 1}}
        txn = {"success": [{"request_put": {"key": b"s/x%d" % sequence}}, first]}
        (answer,) = apply(machine, Command(txn=txn, session=opened.session, sequence=sequence))
        return answer.responses[1].response_range.count

    put_and_read(1)
    monkeypatch.setattr(selection, "walk", lambda *given: counts.append(len((found := walk(*given))[0])) or found)

    assert put_and_read(2) == KEYS + 2
    assert sum(counts) < KEYS / 4


@pytest.mark.parametrize("lease", [0, 7], ids=["keys between its own", "its own keys"])
def test_a_renewal_does_not_visit_the_keys_of_a_large_deletion(machine, lease):
    fill(machine, b"app/c/", lease)
    apply(machine, put(b"app/alive", lease=7), put(b"app/workers", lease=7), *[delete(b"app/alive")] * bool(lease))
    enable_users(machine)
    apply(machine, delete(b"app/c/", b"app/c0"), caller=APP)
    answers = []

    lines = lines_run(
        lambda: answers.extend(apply(machine, Command(lease_renew={"ID": 7}), caller=APP)), package="raftkv"
    )

    assert machine.upkeep.has_deferred
    assert answers[0].TTL == 60
    assert lines < KEYS / 4


def test_the_key_of_another_user_blocks_a_lease_only_while_it_exists(machine):
    fill(machine, b"other/")
    apply(machine, put(b"app/alive", lease=7), put(b"other/x", lease=7))
    enable_users(machine)
    renewal = Command(lease_renew={"ID": 7})
    assert isinstance(apply(machine, renewal, caller=APP)[0], PermissionDenied)

    apply(machine, delete(b"other/", b"other0"), caller=ROOT)
    assert machine.upkeep.has_deferred
    assert apply(machine, renewal, caller=APP)[0].TTL == 60

    apply(machine, put(b"other/x", lease=7), caller=ROOT)
    assert isinstance(apply(machine, renewal, caller=APP)[0], PermissionDenied)
