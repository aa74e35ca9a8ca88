"""Every way back, with its plain command, is safe for etcd's Go client and for both Python clients, which keep running.

A *way back* is an operation that can lose recent writes, such as a restore, or a *force* (`--force-new-cluster`).
Tokens are the fencing tokens of locks. `hosts` runs real nodes on numbered hosts.
"""

from __future__ import annotations

from contextlib import ExitStack
from itertools import product

import pytest

import raftkv
from raftkv.client.coordination.lease_validity import LeaseValidity
from tests.history.applications import GO_SOURCE, KINDS, LOST, WAITING, Cached, running_applications
from tests.history.ways_back import ALL, Store
from tests.needs import needs
from tests.rigs.go import built
from tests.support import wait_for

pytestmark = needs("go", "etcd", "etcdctl")

LASTING_TTL = 600
"""No lease with this TTL expires during a test, so only a refused renewal can end it."""
SHORT_TTL = 6
LOST_COUNT = 50
ETCDS_FLAGS = ("--bump-revision", "10", "--mark-compacted")
"""As in a runbook for etcd, with a number that is too small."""
PLANNED = ("--keep-leases", "--keep-revision")
WAYS_BACK = [
    ("raftkv", "snapshot"),
    ("raftkv", "force"),
    ("raftkv", "backup"),
    ("single", "copy"),
    ("etcd", "snapshot"),
]


@pytest.fixture(scope="module")
def go_program():
    with built(GO_SOURCE) as program:
        yield program


@pytest.fixture
def store(hosts, system):
    """It has a compacted revision, and history after it."""
    with ExitStack() as stack:
        store = Store(hosts, stack)
        store.start(system)
        with store.connect() as kv:
            kv.compact(write(kv, LOST_COUNT))
            for value in ("soup", "pie"):
                kv.put("menu", value)
            kv.put("temporary", "", ttl=LASTING_TTL)
        yield store


@pytest.fixture
def start_applications(store, go_program, monkeypatch):
    """The Python clients renew each lease every second."""
    renew_in = LeaseValidity.renew_in
    monkeypatch.setattr(LeaseValidity, "renew_in", lambda lease, *_: renew_in(lease, lease.granted_ttl))
    with ExitStack() as stack:
        yield lambda: stack.enter_context(running_applications(go_program, store.endpoints))


def write(kv, count):
    return [kv.put("other", str(number)) for number in range(count)][-1].revision


def token_of(application, contender):
    wait_for(lambda: application.state(contender) != WAITING, f"{contender} of {application.name}")
    token = application.state(contender)
    assert token != LOST, f"{contender} of {application.name}"
    return token


def hold(application, contender, kind="lock", *, name=None, ttl=LASTING_TTL):
    """Return the fencing token."""
    application.prepare(contender, kind, name or f"{application.name}-{contender}", ttl)
    application.acquire(contender)
    return token_of(application, contender)


def expect_state(application, contender, state):
    wait_for(lambda: application.state(contender) == state, f"{contender} of {application.name} to be {state}")


def expect_caches(applications, prefix, items, *, was_compacted):
    for one in applications:
        try:
            wait_for(lambda one=one: one.cached(prefix) == Cached(items, was_compacted))
        except TimeoutError:
            pytest.fail(f"{one.name} has {one.cached(prefix)}, not {Cached(items, was_compacted)}")


def follow(store, applications, prefix, *, has_start=True):
    """Return when each watch has delivered an event."""
    for one in applications:
        one.follow(prefix, has_start=has_start)
    store.run("put", f"{prefix}a", "saved")
    expect_caches(applications, prefix, {"a": "saved"}, was_compacted=False)


def expect_the_past(store, menu, temporary):
    with store.connect() as kv:
        assert (kv.get("menu"), kv.get("temporary")) == (menu, temporary)
        assert LASTING_TTL / 2 < kv.time_to_live("temporary") <= 1.1 * LASTING_TTL
    assert "soup" in store.run("history", "menu")
    store.run("revert", "menu", menu.create_revision)
    assert store.run("get", "menu", "--print-value-only") == "soup\n"


@pytest.mark.parametrize(
    ("system", "way", "flags"),
    [
        ("raftkv", "snapshot", ()),
        ("raftkv", "force", ()),
        ("raftkv", "backup", ()),
        ("etcd", "snapshot", ()),
        pytest.param("single", "copy", (), marks=pytest.mark.rotated),
        pytest.param("raftkv", "snapshot", ETCDS_FLAGS, marks=pytest.mark.rotated),
    ],
    ids=["snapshot", "force", "backup", "snapshot of etcd", "copy", "snapshot with etcd's flags"],
)
def test_every_client_finds_out_what_a_way_back_has_lost(store, start_applications, way, flags):
    applications, quiet = start_applications(), start_applications()
    follow(store, applications, "busy/")
    follow(store, quiet, "quiet/")
    for one, kind in product(applications, KINDS):
        hold(one, f"kept-{kind}", kind)
    for one in applications:
        hold(one, "released", ttl=SHORT_TTL)
    with store.connect() as kv:
        menu, temporary = kv.get("menu"), kv.get("temporary")
    saved = store.save(way)
    with store.connect() as kv:
        write(kv, LOST_COUNT)
        for one in applications:
            one.release("released")
        tokens = [hold(one, f"later-{kind}", kind) for one, kind in product(applications, KINDS)]
        kv.put("busy/a", "lost")
        lost_revision = kv.put("busy/b", "lost").revision
    expect_caches(applications, "busy/", {"a": "lost", "b": "lost"}, was_compacted=False)

    store.go_back(way, saved, *flags)

    for one, kind in product(applications, KINDS):
        assert hold(one, f"next-{kind}", kind, name=f"{one.name}-later-{kind}") > max(*tokens, lost_revision)
        expect_state(one, f"later-{kind}", LOST)
        expect_state(one, f"kept-{kind}", LOST)
    with store.connect() as kv:
        with pytest.raises(raftkv.Compacted):
            kv.get("busy/a", revision=lost_revision)
        kv.put_many({"busy/c": "new", "quiet/c": "new"})
    expect_caches(applications, "busy/", {"a": "saved", "c": "new"}, was_compacted=True)
    expect_caches(quiet, "quiet/", {"a": "saved", "c": "new"}, was_compacted=bool(flags))
    if not flags:
        expect_the_past(store, menu, temporary)
    for one in applications:
        hold(one, "successor", name=f"{one.name}-released")


@pytest.mark.parametrize(
    ("system", "way", "lost_count"),
    [
        pytest.param(system, way, count, marks=() if (way, count) == ("force", 1) else pytest.mark.rotated)
        for (system, way), count in product(WAYS_BACK, (0, 1, 2))
    ],
)
def test_no_watch_keeps_one_of_a_few_lost_writes(store, start_applications, way, lost_count):
    """A watch without a start revision and without events resumes at the last lost revision, instead of after it."""
    groups = {name: start_applications() for name in product(("early", "late"), (True, False))}
    for has_start in (True, False):
        follow(store, groups["early", has_start], "cache/", has_start=has_start)
    store.run("put", "other", "the last saved write")
    saved, items = store.save(way), {"a": "saved"}
    for number in range(lost_count):
        items = {"a": f"lost-{number}"}
        store.run("put", "cache/a", items["a"])
    for has_start in (True, False):
        expect_caches(groups["early", has_start], "cache/", items, was_compacted=False)
        for one in groups["late", has_start]:
            one.follow("cache/", has_start=has_start)

    store.go_back(way, saved)

    store.run("put", "cache/b", "new")
    for name, applications in groups.items():
        starts_at_skipped = lost_count > 0 or name == ("late", True)
        expect_caches(applications, "cache/", {"a": "saved", "b": "new"}, was_compacted=starts_at_skipped)


@pytest.mark.parametrize("system", ["raftkv"])
def test_a_force_that_has_lost_nothing_ends_every_lease_and_no_earlier_watch(store, start_applications):
    applications = start_applications()
    follow(store, applications, "cache/")
    for one, kind in product(applications, KINDS):
        hold(one, kind, kind)

    store.go_back("force", store.save("force"))

    for one, kind in product(applications, KINDS):
        expect_state(one, kind, LOST)
    store.run("put", "cache/b", "new")
    expect_caches(applications, "cache/", {"a": "saved", "b": "new"}, was_compacted=False)


@pytest.mark.parametrize("system", ["raftkv"])
def test_tokens_rise_and_caches_follow_through_ways_back_in_any_order(store, start_applications):
    applications = start_applications()
    follow(store, applications, "cache/")
    older = store.save("snapshot")
    with store.connect() as kv:
        write(kv, LOST_COUNT)
    newer, archive = store.save("snapshot"), store.save("backup")
    tokens, terms = [], []

    def go_back(way, saved):
        for one in applications:
            tokens.append(hold(one, f"lock-{len(tokens)}"))
        store.run("put", "cache/a", "lost")
        wait_for(lambda: all(one.cached("cache/").items == {"a": "lost"} for one in applications), "the write")
        store.go_back(way, saved)
        with store.connect() as kv:
            terms.append(kv.status().raft_term)
        expect_caches(applications, "cache/", {"a": "saved"}, was_compacted=True)

    go_back("snapshot", newer)
    go_back("snapshot", newer)
    of_a_restored_cluster, disk = store.save("snapshot"), store.save("force")
    go_back("force", disk)
    go_back("force", disk)
    go_back("backup", archive)
    go_back("snapshot", of_a_restored_cluster)
    go_back("snapshot", older)

    tokens.append(hold(applications[0], "last"))
    assert tokens == sorted(set(tokens))
    assert terms[:4] == sorted(set(terms[:4])), "Patroni rejects a cluster whose ID is the same and whose term falls"


def restart(store):
    store.hosts.crash(*ALL)
    store.hosts.up(ALL, *store.hosts.three)


def fail_over(store):
    with store.connect() as kv:
        (leader,) = (one.name for one in kv.members() if one.id == kv.status().leader)
    store.hosts.crash(int(leader.removeprefix("n")))


def planned(way):
    return lambda store: store.go_back(way, store.save(way), *PLANNED)


def contend(store, applications):
    """Give each lock and election a holder and a waiter. In Go, the waiter has the older lease. Returns the tokens."""
    tokens = {}
    with store.connect() as kv:
        for one, kind in product(applications, KINDS):
            name = f"{one.name}-{kind}"
            one.prepare(f"waiter-{kind}", kind, name, LASTING_TTL)
            tokens[one.name, kind] = hold(one, kind, kind)
            one.acquire(f"waiter-{kind}")
            wait_for(lambda name=name: kv.count(prefix=f"{name}/") == 2, "the key of the waiter")
    return tokens


def holders(store, applications):
    """The oldest key of each lock and election, with its lease."""
    with store.connect() as kv:
        lines = [kv.range(prefix=f"{one.name}-{kind}/") for one, kind in product(applications, KINDS)]
        oldest = [min(line, key=lambda item: item.create_revision) for line in lines]
    return [(item.key, item.lease) for item in oldest]


@pytest.mark.parametrize("system", ["raftkv"])
@pytest.mark.parametrize(
    "move",
    [restart, fail_over, planned("snapshot"), planned("force"), planned("backup")],
    ids=["restart", "failover", "snapshot", "force", "backup"],
)
def test_a_restart_a_failover_or_a_planned_move_ends_nothing(store, start_applications, move):
    applications = start_applications()
    tokens = contend(store, applications)
    follow(store, applications, "cache/")

    move(store)

    store.run("put", "cache/b", "new")
    expect_caches(applications, "cache/", {"a": "saved", "b": "new"}, was_compacted=False)
    for one, kind in product(applications, KINDS):
        waiter = f"waiter-{kind}"
        assert (one.state(kind), one.state(waiter)) == (tokens[one.name, kind], WAITING)
        one.release(kind)
        assert tokens[one.name, kind] < token_of(one, waiter) < 1000, "the revision must not jump"


@pytest.mark.parametrize("system", ["etcd", "raftkv"])
def test_a_migration_changes_no_holder_and_lowers_no_token(store, start_applications):
    applications = start_applications()
    contend(store, applications)
    follow(store, applications, "cache/")
    before = holders(store, applications)
    with store.connect() as kv:
        last_revision = write(kv, LOST_COUNT)

    store.migrate()

    assert holders(store, applications) == before
    with store.connect() as kv:
        assert LASTING_TTL / 2 < kv.time_to_live("temporary") <= 1.1 * LASTING_TTL
        kv.put("cache/b", "new")
    expect_caches(applications, "cache/", {"a": "saved", "b": "new"}, was_compacted=True)
    for one, kind in product(applications, KINDS):
        waiter = f"waiter-{kind}"
        if one.name == "go":  # Its call fails as compacted, and it calls again.
            expect_state(one, waiter, LOST)
            one.acquire(waiter)
        assert token_of(one, kind)
        assert one.state(waiter) == WAITING
        one.close(kind)
        assert token_of(one, waiter) > last_revision
