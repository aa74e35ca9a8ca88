"""`raftkv migrate` and `make-mirror` keep the order of revisions and the leases, on which locks and jobs depend.

`here` is a client of the source, and `there` one of the destination. To *jump* is to raise the revision of a cluster
above that of the source. Tokens are the fencing tokens of locks.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any

import pytest

from raftkv import Client, connect
from raftkv.cli.migrate.run import skip_revisions
from raftkv.cli.options import Settings
from raftkv.client.coordination import lease_calls
from raftkv.errors import Compacted, LeaseLost
from tests.cli.conftest import LONG_TIMEOUT_S, Command, running_etcd
from tests.cli.etcdctl.test_check_and_mirror import mirroring
from tests.cli.test_migrate import migrating
from tests.client.in_namespace import NAMESPACE, USER, add_namespace_user
from tests.server.process import ServerProcess, servers_in
from tests.state.auth.signing_in import PASSWORD
from tests.support import wait_for

pytestmark = pytest.mark.long


@pytest.fixture(params=["etcd", "raftkv"])
def source(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, needs_etcd: None) -> Iterator[Any]:
    directory = tmp_path_factory.mktemp("source")
    with ExitStack() as stack:
        if request.param == "etcd":
            yield stack.enter_context(running_etcd(directory))
        else:
            yield stack.enter_context(servers_in(directory)).start().ready()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ServerProcess]:
    with servers_in(tmp_path) as servers:
        yield servers.start().ready()


@pytest.fixture
def here(source: Any) -> Iterator[Client]:
    with connect(source.endpoint, timeout=LONG_TIMEOUT_S) as client:
        yield client


@pytest.fixture
def there(node: ServerProcess) -> Iterator[Client]:
    with connect(node.endpoint, timeout=LONG_TIMEOUT_S) as client:
        yield client


@pytest.fixture
def migrate(raftkv: Command, source: Any, node: ServerProcess) -> Any:
    def migrate(*flags: str) -> None:
        done = raftkv("--endpoints", node.endpoint, "migrate", source.endpoint, "--once", *flags)
        assert done.code == 0, done.err

    return migrate


def grant(kv: Client, lease: int, ttl: int = 600) -> int:
    """Grant a lease that nobody renews."""
    kv._sender.runner.perform(lease_calls.grant(lease, ttl), LONG_TIMEOUT_S)
    return lease


def enter(kv: Client, *leases: int) -> None:
    """Enter the queue of a lock, as etcd's clients do."""
    for lease in leases:
        kv.put(f"lock/{lease:x}", "", lease=grant(kv, lease))


def order(kv: Client) -> list[list[tuple[str, str, int]]]:
    """Return the creations and last changes of all keys, with one list for each revision."""
    events = sorted(
        (revision, (item.name, what, item.lease))
        for item in kv.range()
        for what, revision in (("created", item.create_revision), ("changed", item.mod_revision))
    )
    return [[event for _, event in group] for _, group in groupby(events, key=itemgetter(0))]


def mix(kv: Client, *leases: int) -> None:
    """Write keys in an order that is not that of their names."""
    enter(kv, *leases)
    for number in (3, 1, 2):
        kv.put(f"queue/{leases[0]}/{number}", "v")
    kv.txn().then(kv.op.put("z", "together"), kv.op.put("a", "together")).commit()
    kv.put(f"lock/{leases[0]:x}", "proclaimed", lease=leases[0])


def test_the_order_survives_the_copy_and_the_following(
    source: Any, node: ServerProcess, here: Client, there: Client
) -> None:
    mix(here, 9, 7, 8)
    with migrating(source, node) as command:
        command.until_it_follows()
        command.process.send_signal(signal.SIGSTOP)  # So that it gets all these changes at once.
        mix(here, 3, 1, 2)
        here.delete("lock/7")
        here.put("lock/7", "", lease=7)
        command.process.send_signal(signal.SIGCONT)
        code, _ = command.end()

    assert (code, order(there)) == (0, order(here)), command.lines
    assert not [line for line in command.lines if "corrected" in line]


def test_a_resumed_copy_corrects_the_order_of_equal_keys(migrate: Any, here: Client, there: Client) -> None:
    mix(here, 9, 7, 8)
    migrate()
    holder = there.get("lock/9")
    here.delete("lock/7")
    here.put("lock/7", "", lease=7)
    enter(here, 1)

    migrate("--replace")

    assert order(there) == order(here)
    assert there.get("lock/9") == holder, "what is right is not written again"


def test_a_resumed_copy_puts_an_expired_holder_first_again(migrate: Any, here: Client, there: Client) -> None:
    mix(here, 9, 7, 8)
    migrate()
    there._sender.runner.perform(lease_calls.revoke(9), LONG_TIMEOUT_S)

    migrate("--replace")

    assert order(there) == order(here)


@pytest.mark.parametrize("is_used", [False, True])
def test_tokens_rise_and_a_watch_of_the_source_is_compacted(
    migrate: Any, here: Client, there: Client, is_used: bool
) -> None:
    for _ in range(20):
        seen = here.put("setting", "v").revision
    enter(here, 9)
    for _ in range(50 * is_used):
        there.put("setting", "v")

    migrate("--replace")

    assert there.require("lock/9").create_revision > here.require("lock/9").create_revision
    with (
        connect(there.endpoints) as cache,
        pytest.raises(Compacted),
        cache.watch(prefix="", revision=seen + 1) as watch,
    ):
        watch.next(timeout=LONG_TIMEOUT_S)


def test_a_prefix_moves_without_harm_to_the_other_clients(migrate: Any, here: Client, there: Client) -> None:
    enter(here, 9)
    with there.lock("other") as lock, there.watch("setting") as watch:
        first = there.put("setting", "first").revision
        there.put("setting", "second")

        migrate("--prefix", "lock/")

        assert there.txn().when(lock.fence).then(there.op.put("setting", "third")).commit().succeeded
        assert [event.value for _ in range(3) for event in watch.next(timeout=LONG_TIMEOUT_S)] == [
            b"first",
            b"second",
            b"third",
        ]
        assert there.require("setting", revision=first).text == "first"


@pytest.mark.parametrize("source", ["raftkv"], indirect=True)
def test_the_destination_stays_ahead_of_a_source_that_jumps(
    source: Any, node: ServerProcess, here: Client, there: Client
) -> None:
    mix(here, 9, 7)
    with migrating(source, node) as command:
        command.until_it_follows()
        skip_revisions(Settings(endpoints=(source.endpoint,)), there.require("a").mod_revision)
        mix(here, 3, 1)
        code, _ = command.end()

    assert (code, order(there)) == (0, order(here)), command.lines
    assert there.require("lock/3").create_revision > here.require("lock/1").create_revision
    with pytest.raises(Compacted):
        there.get("a", revision=here.require("a").mod_revision)


@pytest.mark.parametrize("source", ["etcd"], indirect=True)
def test_a_destination_that_cannot_jump_must_be_ahead_already(
    raftkv: Command, source: Any, node: ServerProcess, here: Client, there: Client
) -> None:
    """The clusters change their roles here."""
    enter(there, 9, 7)
    words = ("--endpoints", source.endpoint, "migrate", node.endpoint, "--once")

    refused = raftkv(*words)
    assert (refused.code, b"fencing tokens would fall" in refused.err, here.count()) == (1, True, 0), refused.err
    for _ in range(10):
        here.put("scratch", "")
    here.compact(here.delete("scratch").revision)

    assert (raftkv(*words).code, order(here)) == (0, order(there))


@pytest.mark.parametrize("source", ["raftkv"], indirect=True)
def test_protected_keys_move_to_a_protected_cluster_as_root(
    raftkv: Command, source: Any, node: ServerProcess, here: Client
) -> None:
    here.put(f"{NAMESPACE}secret", "v")
    add_namespace_user(source.endpoint)
    add_namespace_user(node.endpoint)
    user, root = (f"{name}:{PASSWORD.format(name=name)}" for name in (USER, "root"))
    words = ("--endpoints", node.endpoint, "migrate", source.endpoint, "--once", "--from-user", root)

    refused, done = raftkv(*words, "--user", user, "--prefix", NAMESPACE), raftkv(*words, "--user", root)

    assert (refused.code, done.code, done.out[:6]) == (1, 0, b"1 keys"), (refused, done)


def test_an_old_export_repeats_no_job_after_a_migration(
    raftkv: Command, source: Any, node: ServerProcess, migrate: Any, here: Client, there: Client
) -> None:
    here.put("other", "1")
    here.queue("mails").put("a")
    exported = raftkv("--endpoints", source.endpoint, "export", "mails/").out
    here.queue("mails").get(timeout=LONG_TIMEOUT_S).done()
    migrate()

    done = raftkv("--endpoints", node.endpoint, "import", "-", stdin=exported)

    assert (done.code, b"might not have run" in done.err, there.count(prefix="mails/")) == (1, True, 0)


@pytest.mark.parametrize("is_borrowed", [False, True])
def test_a_running_holder_keeps_its_lock_and_passes_it_on(
    tmp_path_factory: pytest.TempPathFactory, raftkv: Command, node: ServerProcess, there: Client, is_borrowed: bool
) -> None:
    with servers_in(tmp_path_factory.mktemp("source")) as servers:
        source = servers.start().ready()
        with connect([source.endpoint, node.endpoint], prefer_leader=False, timeout=LONG_TIMEOUT_S) as kv:
            lock = kv.lock("lock", lease=kv.lease(600)) if is_borrowed else kv.lock("lock", ttl=600)
            lock.acquire()
            token = lock.fencing_token
            enter(kv, 1)
            assert raftkv("--endpoints", node.endpoint, "migrate", source.endpoint, "--once").code == 0

            source.process.kill()

            wait_for(lambda: lock.fencing_token > token or not lock.is_held)
            assert (lock.is_held, kv.txn().when(lock.fence).commit().succeeded) == (True, True)
            lock.release()
            assert [item.name for item in there.range(prefix="lock/")] == ["lock/1"]


@pytest.mark.parametrize("ending", ["block", "done", "fail", "give up", "postpone"])
def test_a_job_that_runs_during_the_move_returns_to_the_queue_when_it_ends(
    tmp_path_factory: pytest.TempPathFactory, raftkv: Command, node: ServerProcess, there: Client, ending: str
) -> None:
    with servers_in(tmp_path_factory.mktemp("source")) as servers:
        source = servers.start().ready()
        with connect([source.endpoint, node.endpoint], prefer_leader=False, timeout=LONG_TIMEOUT_S) as kv:
            queue = kv.queue("mails", ttl=600)
            queue.put("a")
            job = queue.get(timeout=LONG_TIMEOUT_S)
            assert raftkv("--endpoints", node.endpoint, "migrate", source.endpoint, "--once").code == 0

            source.process.kill()
            if ending == "done":
                assert job.lost.wait(LONG_TIMEOUT_S)
                kv.put("later", "")
                assert [one.state for one in there.queue("mails").jobs()] == ["running"]
                with pytest.raises(LeaseLost):
                    job.done()
            elif ending == "block":
                with job:
                    pass
            elif ending == "postpone":
                job.postpone(600)
            else:
                job.fail("refused", retry=ending == "fail")

            assert there.queue("mails").get(timeout=LONG_TIMEOUT_S).id == job.id


def test_short_leases_and_idle_sessions_arrive(source: Any, node: ServerProcess, here: Client, there: Client) -> None:
    idle = grant(here, 5)
    with here.lease(4) as renewed, migrating(source, node) as command:
        here.put("renewed", "v", lease=renewed)
        command.until_it_follows()
        wait_for(lambda: there.exists("renewed"))
        first = there.get("renewed")
        here.put("abandoned", "v", lease=grant(here, 6, ttl=6))
        wait_for(lambda: not here.exists("abandoned"))
        code, _ = command.end()

        assert (code, list(there.range()), idle in there.leases()) == (0, [first], True), command.lines


def test_a_lease_that_the_destination_loses_comes_back(
    source: Any, node: ServerProcess, here: Client, there: Client
) -> None:
    with here.lease(4) as holder:
        here.put("lock/holder", "", lease=holder)
        enter(here, 1)
        with migrating(source, node) as command:
            command.until_it_follows()

            there._sender.runner.perform(lease_calls.revoke(int(holder)), LONG_TIMEOUT_S)

            wait_for(lambda: order(there) == order(here))


def test_jobs_keep_their_attempts_and_notes(migrate: Any, here: Client, there: Client) -> None:
    def jobs(kv: Client) -> list[Any]:
        return [(job.text, job.state, job.attempts, job.error) for job in kv.queue("mails").jobs()]

    queue = here.queue("mails")
    queue.put("a")
    for _ in range(2):
        queue.get(timeout=LONG_TIMEOUT_S).fail("refused", pause=0.001)
    migrate()
    assert jobs(there) == jobs(here)

    with queue.get(timeout=LONG_TIMEOUT_S):
        migrate("--replace")

        assert (jobs(there), order(there)) == (jobs(here), order(here))


# make-mirror


def test_a_key_on_a_lease_that_a_force_has_ended_is_migrated_and_exported(
    raftkv: Command, tmp_path_factory: pytest.TempPathFactory, node: ServerProcess, there: Client
) -> None:
    directory = tmp_path_factory.mktemp("source")
    with servers_in(directory) as servers:
        source = servers.start(data_dir=directory / "data").ready()
        with connect(source.endpoint, timeout=LONG_TIMEOUT_S) as here:
            here.put("key", "v", lease=grant(here, 7))
        source.stop()
        source = servers.start("--force-new-cluster", data_dir=directory / "data").ready()

        migrated = raftkv("--endpoints", node.endpoint, "migrate", source.endpoint, "--once")
        exported = raftkv("--endpoints", source.endpoint, "export")

    assert (migrated.code, there.require("key").lease) == (0, 7)
    assert b'"key": "key"' in exported.out


def test_a_mirror_keeps_the_order_of_locks_also_after_a_restart(
    source: Any, node: ServerProcess, here: Client, there: Client
) -> None:
    def waiters(kv: Client) -> list[tuple[bytes, int]]:
        return [
            (item.key, item.lease) for item in sorted(kv.range(prefix="lock/"), key=lambda one: one.create_revision)
        ]

    mix(here, 9, 7, 8)
    with mirroring(source, node.endpoint):
        wait_for(lambda: there.exists("z"))
        mix(here, 3, 1)
        wait_for(lambda: order(there) == order(here))
    here.delete("lock/9")
    here.put("lock/9", "", lease=9)

    with mirroring(source, node.endpoint):
        wait_for(lambda: waiters(there) == waiters(here))


def test_a_mirrored_session_lives_until_the_source_dies(
    tmp_path_factory: pytest.TempPathFactory, node: ServerProcess, there: Client
) -> None:
    with servers_in(tmp_path_factory.mktemp("source")) as servers:
        source: Any = servers.start().ready()
        with connect(source.endpoint, timeout=1) as here, mirroring(source, node.endpoint):
            here.put_many({"setting": "v"})
            here.put("session", "v", lease=here.lease(4))
            wait_for(lambda: there.exists("session"))
            first = there.get("session")
            there.put("clock", "", lease=grant(there, 1, ttl=6))
            wait_for(lambda: not there.exists("clock"))
            assert there.get("session") == first

            source.process.kill()

            wait_for(lambda: [item.name for item in there.range()] == ["setting"])


def test_a_mirror_within_one_cluster_keeps_no_lease_alive(source: Any, here: Client) -> None:
    with mirroring(source, "--prefix", "a/", "--dest-prefix", "b/", source.endpoint):
        here.put("a/first", "v")
        wait_for(lambda: here.exists("b/first"))
        here.put("a/session", "v", lease=grant(here, 1, ttl=3))
        wait_for(lambda: here.exists("b/session"))

        wait_for(lambda: here.count() == 2)


def test_a_mirror_copies_a_lease_again_that_the_destination_has_lost(
    source: Any, node: ServerProcess, here: Client, there: Client
) -> None:
    with here.lease(4) as lease, mirroring(source, node.endpoint):
        here.put("session", "v", lease=lease)
        wait_for(lambda: there.exists("session"))

        there._sender.runner.perform(lease_calls.revoke(int(lease)), LONG_TIMEOUT_S)

        wait_for(lambda: order(there) == order(here))
