"""The permission for a lease depends on all its long keys, but a check does not read them again.

*Long keys* are those that exceed LMDB's limit, and are stored under a digest.
"""

import random
from contextlib import closing

import pytest

from raftkv.errors import PermissionDenied
from raftkv.pb.store_pb2 import Command
from raftkv.state.auth import THE_NODE, Caller
from raftkv.state.auth.caller import ALWAYS_VALID
from raftkv.state.auth.key_set import KeySet
from raftkv.state.machine.users import lease_is_in
from raftkv.state.mvcc import leases
from raftkv.state.mvcc import store as store_module
from raftkv.state.mvcc.long_keys import LongKeys
from tests.state.auth.support import READ_WRITE, changes_adding_user, changes_enabling_auth
from tests.state.lease.support import grant, revoke
from tests.state.machine.support import apply, delete, open_machine, put
from tests.state.machine.test_small_work import raise_version

KEYS = 100
BOB = Caller("bob", ALWAYS_VALID)


def long_key(prefix, number):
    return b"%b/%03d" % (prefix, number) + bytes(600)


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path)) as machine:
        raise_version(machine)
        yield machine


@pytest.mark.parametrize("foreign", ["none", "one", "all", "all, but deleted"])
def test_puts_on_a_lease_read_each_of_its_long_keys_about_once(machine, monkeypatch, foreign):
    monkeypatch.setattr(store_module, "DEFERRED_KEYS_MIN", 1)
    foreign_count = {"none": 0, "one": 1}.get(foreign, KEYS)
    keys = [long_key(b"ann" if number < foreign_count else b"bob", number) for number in range(KEYS)]
    changes = [
        Command(auth=one)
        for one in (*changes_adding_user("bob", (b"bob/", b"bob0", READ_WRITE)), *changes_enabling_auth())
    ]
    apply(machine, grant(7), *(put(key, lease=7) for key in keys), *changes, caller=THE_NODE)
    if foreign == "all, but deleted":
        apply(machine, delete(b"ann/", b"ann0"), caller=THE_NODE)
    read, key_of = [], LongKeys.key_of
    monkeypatch.setattr(LongKeys, "key_of", lambda self, digest: read.append(digest) or key_of(self, digest))

    answers = apply(machine, *(put(long_key(b"bob", KEYS + one), lease=7) for one in range(KEYS)), caller=BOB)

    assert {isinstance(answer, PermissionDenied) for answer in answers} == {foreign in ("one", "all")}
    assert len(read) <= 2 * KEYS


@pytest.mark.parametrize("seed", range(6))
def test_a_check_agrees_with_the_keys_of_the_lease_after_any_change(machine, monkeypatch, seed):
    rng, outcomes = random.Random(seed), set()
    monkeypatch.setattr(store_module, "DEFERRED_KEYS_MIN", rng.choice((1, 1, 1000)))
    for name, value in (("CHECKED_KEYS_MIN", 1 + seed % 2), ("OUTSIDERS_MAX", seed % 3), ("CHECKS_MAX", 5 + seed)):
        monkeypatch.setattr(leases, name, value)
    key_sets = [KeySet([(b"a", end)]) for end in (b"b", b"c", b"d")]
    apply(machine, grant(1), grant(2))
    machine.commit()

    def compare(store):
        for lease in (1, 2):
            keys = rng.choice(key_sets)
            expected = all(map(keys.holds, store.leases.keys(lease)))
            assert lease_is_in(store, lease, keys) == expected
            outcomes.add(expected)

    for _ in range(500):
        prefix, lease = rng.choice((b"a", b"a", b"a", b"b", b"c")), rng.choice((1, 2))
        key = long_key(prefix, rng.randrange(6))
        choices = [[put(key, lease=lease)]] * 8 + [[put(key)], [delete(key)], [revoke(lease), grant(lease)]]
        apply(machine, *rng.choice(choices + [[delete(prefix + b"/", prefix + b"0")]] * 2))
        if (luck := rng.randrange(40)) == 0:
            machine.commit()
        elif luck == 1:
            machine.inspect(lambda store: store.abort())
            machine._load()
        machine.inspect(compare)

    assert outcomes == {False, True}
