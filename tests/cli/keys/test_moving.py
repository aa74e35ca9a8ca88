"""Imports, prunes and undos beside queues and schedules, and the move of those to another store.

A *prune* is an import that also deletes the keys that its source lacks. Schedules are periodic jobs. docs/glossary.md
explains *namespace*. `call` runs a command at a server, once with raftkv and once with etcd.
"""

from __future__ import annotations

import asyncio
import json
import signal
import threading
from functools import partial

import pytest

from raftkv import aio, connect
from raftkv.cli.exits import Exit
from raftkv.cli.keys.writing import Writer
from tests.cli.conftest import LONG_TIMEOUT_S
from tests.cli.keys.test_import import content, lines, undo_of
from tests.client.in_namespace import NAMESPACE, USER, add_namespace_user
from tests.server.process import servers_in
from tests.state.auth.signing_in import PASSWORD

pytestmark = pytest.mark.long

LOOKALIKES = {
    "ci/jobs/build": "make",
    "ci/jobs/0123456789abcdef": "1",
    "ci/jobs.ids/build": "7",
    "ci/jobs.notes/build": "slow",
    "ci/failed/build": "mail",
    "ci/failed.notes/build": "see the log",
    "ci/taken/build": "no",
    "ci/start": '{"at": "2026-01-01T00:00:00Z", "token": 1}',
    "raftkv-schedules/notes": "none",
}


@pytest.fixture
def app(request):
    """A prefix that no other test has in the server's history."""
    return f"{request.node.name}/"


@pytest.fixture
def many_transactions(monkeypatch):
    """Makes a small import take the way of a large one."""
    monkeypatch.setattr("raftkv.cli.keys.writing.ATOMIC_CHANGES_MAX", 128)


def fill(kv, app):
    """Give an application a setting, a schedule that has run, and jobs in each state, with and without IDs."""
    kv.put(f"{app}mode", "blue")
    has_run = threading.Event()
    with kv.every("1s", lambda _run: has_run.set(), name=f"{app}bill", missed="all"):
        assert has_run.wait(LONG_TIMEOUT_S)
    queue = kv.queue(f"{app}mails", attempts=1)
    for own_id in (None, "failed/once"):
        queue.put("bad", id=own_id)
        with queue.get(timeout=LONG_TIMEOUT_S):
            raise ConnectionError
    for own_id in (None, "a/jobs/b"):
        queue.put("now", id=own_id)
        queue.put("later", id=own_id and "later", delay=3600)


def finish(kv, name, count):
    done = []
    for _ in range(count):
        with kv.queue(name).get(timeout=LONG_TIMEOUT_S) as job:
            done.append(job.text)
    return done


def compact(kv):
    kv.put("scratch", "")
    kv.compact(kv.delete("scratch").revision)


def test_a_prune_deletes_only_settings_and_counts_the_rest(call, kv, app):
    fill(kv, app)
    before = content(kv)
    work_count = kv.count(prefix=app) - 1

    done = call("import", "-", "--prefix", app, "--prune", stdin=b"bill: 5")
    call("import", "-", "--prefix", f"{app}mails/failed/failed/", "--prune", stdin=b"once: 5")

    assert f"1 deleted, 0 unchanged, {work_count} left out ({work_count} of queues and schedules)" in done.out.decode()
    assert content(kv) == {key: value for key, value in before.items() if not key.endswith(b"/mode")}


def test_keys_that_only_resemble_work_are_settings(call, kv, raftkv):
    kv.put("other", "1")

    created = call("import", "-", stdin=lines(**LOOKALIKES))
    changed = call("import", "-", stdin=lines(**dict.fromkeys(LOOKALIKES, "2")))
    undone = raftkv(*undo_of(changed))
    pruned = call("import", "-", "--prefix", "ci/", "--prune", stdin=b"a: 1")

    assert created.out.startswith(b"9 created, 0 changed, 0 deleted, 0 unchanged;")
    assert changed.out.startswith(b"0 created, 9 changed")
    assert b"0 created, 9 changed" in undone.out
    assert pruned.out.startswith(b"1 created, 0 changed, 8 deleted, 0 unchanged;")


@pytest.mark.parametrize("is_compacted", [False, True])
def test_an_export_without_settings_repeats_no_job_in_a_store_with_other_keys(call, kv, app, is_compacted):
    kv.put("other", "1")
    kv.queue(app).put_many(["a", "b", "c"])
    exported = call("export", app).out
    finish(kv, app, 2)
    if is_compacted:
        compact(kv)
    kv.delete(prefix=app)

    call("import", "-", stdin=exported)

    assert kv.count(prefix=app) == 0


@pytest.mark.parametrize("is_compacted", [False, True])
def test_an_edited_export_changes_settings_and_repeats_no_work(call, kv, app, is_compacted):
    fill(kv, app)
    exported = call("export").out
    finish(kv, f"{app}mails", 2)
    kv.delete(prefix=f"{app}mails/")
    kv.put(f"{app}bill", json.dumps(kv.get(f"{app}bill").json() | {"at": "2099-01-01T00:00:00Z"}))
    kv.delete(prefix="raftkv-schedules/")
    if is_compacted:
        compact(kv)
    before = content(kv)

    done = call("import", "-", stdin=exported.replace(b"blue", b"green"))

    assert content(kv) == before | {f"{app}mode".encode(): b"green"}
    assert b"of queues and schedules" in done.out


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_store_that_its_workers_have_emptied_gets_no_finished_job_again(call, kv, app, is_compacted):
    kv.queue(app).put_many(["a", "b"])
    exported = call("export").out
    finish(kv, app, 2)
    if is_compacted:
        compact(kv)

    done = call("import", "-", stdin=exported)

    assert (kv.count(), b"2 left out (2 of queues and schedules)" in done.out) == (0, True)
    assert done.code == is_compacted


@pytest.mark.parametrize(
    ("flags", "code", "job_count"),
    [([], 1, 0), (["-w", "json"], 1, 0), (["--dry-run"], 0, 0), (["--without-jobs"], 0, 0), (["--with-jobs"], 0, 1)],
)
def test_an_import_fails_if_it_leaves_out_jobs_unasked(call, kv, app, flags, code, job_count):
    kv.put(f"{app}mode", "blue")
    kv.queue(app).put("a")
    exported = call("export", app).out
    kv.delete(prefix=app)
    compact(kv)

    done = call("import", "-", *flags, stdin=exported)

    assert (done.code, kv.queue(app).count(), kv.exists(f"{app}mode")) == (code, job_count, "--dry-run" not in flags)
    assert done.err.startswith(b"Error: left out 1 key of jobs") is bool(code)


def test_an_import_succeeds_if_the_jobs_that_it_leaves_out_are_present_or_finished(call, kv, app):
    kv.put(f"{app}mode", "blue")
    kv.queue(app).put_many(["a", "b"])
    exported = call("export", app).out
    finish(kv, app, 1)

    done = call("import", "-", stdin=exported.replace(b"blue", b"green"))

    assert (done.code, kv.queue(app).count(), kv.get(f"{app}mode").text) == (0, 1, "green")


def test_an_import_refuses_both_choices_for_jobs(call):
    assert call("import", "-", "--with-jobs", "--without-jobs", stdin=b"a: 1").code == Exit.BAD_ARGUMENTS


def test_a_copy_of_settings_to_another_prefix_has_no_work(call, kv, app):
    fill(kv, app)

    call("import", "-", "--strip-prefix", app, "--prefix", "stage", stdin=call("export", app).out)

    assert [item.name for item in kv.range(prefix="stage")] == ["stage/mode"]


def test_with_jobs_adds_deleted_jobs_but_no_finished_ones(call, kv, app):
    kv.put("other", "1")
    kv.queue(app).put_many(["a", "b", "c"])
    exported = call("export", app).out
    done = finish(kv, app, 1)
    kv.delete(prefix=app)
    assert b"--with-jobs adds up to 2 of them" in call("import", "-", stdin=exported).out

    call("import", "-", "--with-jobs", stdin=exported)

    assert (kv.count(prefix=app), sorted(done + finish(kv, app, 2))) == (2, ["a", "b", "c"])


def test_with_jobs_does_not_add_a_job_that_has_changed_its_state(call, kv, app):
    queue = kv.queue(app, attempts=1)
    queue.put("a", id="own")
    exported = call("export").out
    with queue.get(timeout=LONG_TIMEOUT_S):
        raise ConnectionError
    compact(kv)
    before = content(kv)

    call("import", "-", "--with-jobs", stdin=exported)

    assert content(kv) == before


def test_all_work_moves_to_an_emptied_store_but_needs_with_jobs_after_a_compaction(raftkv, new_store, app):
    kv, call = new_store, partial(raftkv, "--endpoints", new_store.endpoints[0])
    fill(kv, app)
    before, exported = content(kv), call("export").out
    kv.delete(prefix="")
    call("import", "-", stdin=exported)
    assert content(kv) == before
    kv.delete(prefix="")
    compact(kv)
    assert call("import", "-", stdin=exported).out.startswith(b"1 created")

    call("import", "-", "--with-jobs", stdin=exported)

    assert content(kv) == before


@pytest.mark.parametrize("has_had_jobs", [False, True])
def test_jobs_get_another_prefix_in_an_emptied_store_only_if_it_never_had_any(
    call, kv, app, raftkv, new_store, has_had_jobs
):
    kv.queue(f"{app}mails").put("a")
    exported = call("--namespace", app, "export").out
    new_store.put("other", "1")
    if has_had_jobs:
        new_store.queue(f"{app}mails").put("a")
    new_store.delete(prefix="")

    raftkv("--endpoints", new_store.endpoints[0], "import", "-", stdin=exported)

    assert new_store.count() == (not has_had_jobs)


def test_work_moves_to_a_new_cluster_with_other_keys_and_small_transactions(call, kv, app, raftkv, tmp_path):
    fill(kv, app)
    listing = "queue", "list", f"{app}mails"
    with servers_in(tmp_path) as servers:
        endpoint = servers.start("--max-txn-ops", "8").ready().endpoint
        with connect(endpoint, timeout=LONG_TIMEOUT_S) as other:
            other.put("other", "1")

            done = raftkv("--endpoints", endpoint, "import", "-", stdin=call("export").out)

            assert b"transactions" in done.out
            assert content(other) == content(kv) | {b"other": b"1"}
            assert raftkv("--endpoints", endpoint, *listing).out == call(*listing).out


def test_an_import_that_is_repeated_after_a_hangup_adds_each_job_once(call, kv, app, monkeypatch, many_transactions):
    def hang_up(writer, request):
        signal.raise_signal(signal.SIGHUP)
        return send(writer, request)

    kv.queue(app).put_many(map(str, range(300)))
    exported, send = call("export").out, Writer._send
    kv.delete(prefix="")
    compact(kv)
    earlier = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    with monkeypatch.context() as patch:
        patch.setattr(Writer, "_send", hang_up)
        interrupted = call("import", "-", "--with-jobs", stdin=exported)
    signal.signal(signal.SIGHUP, earlier)
    assert (interrupted.code, b"written: 128 of 300" in interrupted.err) == (Exit.INTERRUPTED, True)
    done = finish(kv, app, 5)

    call("import", "-", stdin=exported)

    waiting = [item.text for item in kv.range(prefix=f"{app}/jobs/")]
    assert sorted(map(int, done + waiting)) == list(range(300))


def test_an_undo_neither_deletes_nor_repeats_the_work_of_its_revisions(call, kv, app):
    kv.queue(f"{app}orders").put("done meanwhile")
    first = kv.put(f"{app}mode", "red").revision
    finish(kv, f"{app}orders", 1)
    fill(kv, app)
    last = kv.put(f"{app}mode", "green").revision
    before = content(kv)

    undone = call("revert", "--prefix", "--until", str(last), "--yes", "", str(first))

    assert content(kv) == before | {f"{app}mode".encode(): b"red"}
    assert undone.out.endswith(f"({len(before)} of queues and schedules)\n".encode())


def test_a_revert_puts_back_settings_and_deleted_jobs_but_no_finished_ones(call, kv, app):
    queue = kv.queue(f"{app}mails")
    for text in ("finished", "postponed", "deleted"):
        queue.put(text, id=text)
    revision = str(kv.put(f"{app}ci/jobs/build", "make").revision)
    finish(kv, f"{app}mails", 1)
    queue.get(timeout=LONG_TIMEOUT_S).postpone(600)
    kv.delete(prefix=f"{app}mails/jobs/")
    kv.delete(f"{app}ci/jobs/build")

    done = call("revert", "--prefix", app, revision, "--yes", "--overwrite")

    assert sorted(job.text for job in queue.jobs()) == ["deleted", "postponed"]
    assert (kv.get(f"{app}ci/jobs/build").text, done.code, done.err) == ("make", 0, b"")
    assert b"skipped because their job or schedule has moved on: 4" in done.out


def test_a_revert_puts_back_all_work_that_was_deleted_and_a_second_one_repeats_none(call, kv, app):
    fill(kv, app)
    before, revision = content(kv), str(kv.delete(prefix="").revision - 1)

    call("revert", "--prefix", "", revision, "--yes")
    assert content(kv) == before
    finish(kv, f"{app}mails", 2)
    later = content(kv)
    call("revert", "--prefix", "", revision, "--yes")

    assert content(kv) == later


@pytest.mark.parametrize("is_deleted", [False, True])
def test_no_revert_or_import_takes_a_schedule_back(call, kv, app, is_deleted):
    state = '{"at": "2026-01-0%dT00:00:00Z", "attempt": 1, "done": true, "token": 1}'
    revision = str(kv.put(f"{app}bill", state % 1).revision)
    exported = call("export").out
    kv.put(f"{app}bill", state % 2)
    if is_deleted:
        kv.delete(f"{app}bill")
    before = content(kv)

    call("revert", "--prefix", app, revision, "--yes", "--overwrite")
    call("revert", f"{app}bill", revision)
    call("import", "-", "--with-jobs", stdin=exported)

    assert content(kv) == before


def test_a_revert_of_one_key_restores_a_deleted_job_but_no_finished_one(call, kv, app):
    kv.queue(app).put_many(["finished", "deleted"])
    first, second = kv.range(prefix=app)
    finish(kv, app, 1)
    kv.delete(prefix=app)

    refused, done = (call("revert", job.name, str(second.mod_revision)) for job in (first, second))

    assert (refused.code, done.code, [job.text for job in kv.queue(app).jobs()]) == (1, 0, ["deleted"])


def test_an_undo_that_includes_other_writes_says_so_and_asks(call, kv, monkeypatch, many_transactions):
    def after_another_write(writer, request):
        response = send(writer, request)()
        kv.put("other", "1")
        return lambda: response

    send = Writer._send
    monkeypatch.setattr(Writer, "_send", after_another_write)

    done = call("import", "-", stdin=lines(**{f"k{number}": "" for number in range(200)}))

    assert (b"others have written meanwhile" in done.out, "--yes" in undo_of(done)) == (True, False)


SETBACKS = {
    "postponed": lambda _, job: job.postpone(0.001),
    "failed": lambda _, job: job.fail("x", pause=0.001),
    "retried": lambda queue, job: (job.fail("x", retry=False), queue.retry(job.id)),
}


@pytest.mark.parametrize("own_id", [None, "own"])
@pytest.mark.parametrize("setback", SETBACKS)
@pytest.mark.parametrize("end", ["deleted", "given up", "paused", "finished", "compacted and finished"])
def test_with_jobs_restores_a_job_after_setbacks_unless_it_has_finished(call, kv, app, own_id, setback, end):
    queue = kv.queue(app)
    queue.put("a", id=own_id)
    exported = call("export").out
    for _ in range(2):
        SETBACKS[setback](queue, queue.get(timeout=LONG_TIMEOUT_S))
    if "compacted" in end:
        compact(kv)
    if "finished" in end:
        finish(kv, app, 1)
    elif end != "deleted":
        queue.get(timeout=LONG_TIMEOUT_S).fail("x", pause=8, retry=end == "paused")
    kv.delete(prefix=app)

    call("import", "-", "--with-jobs", stdin=exported)

    assert [job.text for job in queue.jobs()] == ([] if "finished" in end else ["a"])


@pytest.mark.parametrize("delay", [None, 600])
def test_a_job_whose_follow_up_has_its_id_counts_as_finished(call, kv, app, delay):
    queue = kv.queue(app)
    queue.put("first", id="own")
    exported = call("export").out
    queue.get(timeout=LONG_TIMEOUT_S).done(queue.adding("second", id="own", delay=delay))
    kv.delete(prefix=app)

    call("import", "-", "--with-jobs", stdin=exported)

    assert queue.count() == 0


def test_a_failed_job_comes_back_although_a_later_one_with_its_id_has_finished(call, kv, app):
    queue = kv.queue(app)
    queue.put("first", id="own")
    queue.get(timeout=LONG_TIMEOUT_S).fail("x", retry=False)
    queue.put("second", id="own")
    exported = call("export").out
    finish(kv, app, 1)
    kv.delete(prefix=app)

    call("import", "-", "--with-jobs", stdin=exported)

    assert [job.text for job in queue.jobs()] == ["first"]


async def test_jobs_that_were_deleted_while_running_differ_from_those_finished_together(call, kv, app):
    kv.queue(app).put_many(map(str, range(20)))
    exported = call("export").out
    async with aio.connect(kv.endpoints) as worker:
        jobs = [await worker.queue(app).get(timeout=LONG_TIMEOUT_S) for _ in range(20)]
        await asyncio.gather(*(job.done() for job in jobs[2:]))
        kv.delete(prefix=app)

    call("import", "-", "--with-jobs", stdin=exported)

    assert {job.text for job in kv.queue(app).jobs()} == {job.text for job in jobs[:2]}


@pytest.fixture
def new_store(tmp_path):
    with servers_in(tmp_path) as servers, connect(servers.start().ready().endpoint, timeout=LONG_TIMEOUT_S) as client:
        yield client


def test_work_moves_into_a_namespace_of_a_new_cluster_but_is_not_copied_within_it(call, kv, app, raftkv, new_store):
    def import_(data, *flags):
        return raftkv("--endpoints", new_store.endpoints[0], "import", "-", *flags, stdin=data).out

    fill(kv, app)
    exported, schedule = (call("--namespace", app, "export", prefix).out for prefix in ("", "bill"))
    new_store.put("other", "1")

    assert b"left out" not in import_(exported, "--namespace", app)
    finish(new_store, f"{app}mails", 2)
    for flags in (["--namespace", "staging/"], ["--prefix", "test/"], []):
        assert import_(exported, *flags).startswith(b"1 created")
    assert import_(schedule, "--namespace", "timer/").startswith(b"0 created")
    assert b"left out" not in import_(exported, "--namespace", "staging/", "--with-jobs")


def test_a_user_with_one_namespace_moves_jobs_from_elsewhere_to_an_unused_store_only(call, kv, app, raftkv, new_store):
    kv.queue(app).put("a")
    exported, (endpoint,) = call("export").out, new_store.endpoints
    add_namespace_user(endpoint)
    command = "--endpoints", endpoint, "--user", f"{USER}:{PASSWORD.format(name=USER)}", "import", "-", "--namespace"

    assert raftkv(*command, NAMESPACE, stdin=exported).out.startswith(b"1 created")
    assert b"--with-jobs adds" in raftkv(*command, f"{NAMESPACE}staging/", stdin=exported).out


def test_an_emptied_namespace_gets_no_finished_job_again_after_a_compaction(call, kv, app):
    kv.put("other", "1")
    kv.queue(f"{app}mails").put("a")
    exported = call("--namespace", app, "export").out
    finish(kv, f"{app}mails", 1)
    compact(kv)

    call("--namespace", app, "import", "-", stdin=exported)

    assert kv.count(prefix=app) == 0


def test_a_prune_of_a_namespace_needs_no_prefix_and_can_be_undone(call, kv, app, raftkv):
    kv.put_many({"a": "outside", "z": "outside", f"{app}old": "1"})
    kv.queue(f"{app}mails").put("a")
    before = content(kv)

    done = call("--namespace", app, "import", "-", "--prune", stdin=b"new: 1")

    assert content(kv).keys() ^ before.keys() == {f"{app}old".encode(), f"{app}new".encode()}
    raftkv(*undo_of(done))
    assert content(kv) == before


def test_a_prune_of_a_namespace_refuses_an_empty_prefix(call, kv, app):
    kv.put(f"{app}old", "1")

    refused = call("--namespace", app, "import", "-", "--prefix", "", "--prune", stdin=b"new: 1")

    assert b"--prune needs a --prefix that is not empty" in refused.err
    assert content(kv) == {f"{app}old".encode(): b"1"}


def test_a_user_moves_its_namespace_to_a_new_cluster_with_other_tenants(call, kv, raftkv, new_store):
    kv.queue(f"{NAMESPACE}mails").put_many(["a", "b"])
    exported, (endpoint,) = call("--namespace", NAMESPACE, "export").out, new_store.endpoints
    without_record = exported.replace(f', "from_namespace": "{NAMESPACE}"'.encode(), b"")
    new_store.put("other", "1")
    add_namespace_user(endpoint)
    command = "--endpoints", endpoint, "--user", f"{USER}:{PASSWORD.format(name=USER)}", "import", "-", "--namespace"

    assert b"--with-jobs adds up to 2" in raftkv(*command, NAMESPACE, stdin=without_record).out
    assert raftkv(*command, NAMESPACE, stdin=exported).out.startswith(b"2 created")
    assert b"--with-jobs adds up to 2" in raftkv(*command, f"{NAMESPACE}staging/", stdin=exported).out


def test_equal_schedules_of_tenants_all_move_to_a_new_cluster(call, kv, raftkv, new_store):
    state = '{"at": "2026-01-01T00:00:00Z", "attempt": 1, "done": true, "token": 1}'
    kv.put_many({"a/bill": state, "b/bill": state, 'ü"/bill': state, b"c/\xff": state})
    command = "--endpoints", new_store.endpoints[0], "import", "-"

    for tenant in ("a/", "b/"):
        raftkv(*command, stdin=call("export", tenant).out)
    for flag, tenant in (("--namespace", 'ü"/'), ("--prefix", "c/")):
        raftkv(*command, flag, tenant, stdin=call("--namespace", tenant, "export").out)

    assert content(new_store) == content(kv)


def test_an_export_names_the_namespace_of_jobs_but_not_of_settings(call, kv, app):
    kv.queue(f"{app}mails").put("a")
    kv.put(f"{app}mode", "blue")

    job, setting = map(json.loads, call("--namespace", app, "export").out.splitlines())

    assert job["from_namespace"] == app
    assert setting == {"key": "mode", "value": "blue"}
