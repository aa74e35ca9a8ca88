"""The applier, whose thread applies entries to the state machine in order, and reports results and its own failure.

`upkeep` does the state machine's deferred work, such as compaction. `wanted` names the proposer whose batches get
responses. `batch` builds a log entry from commands.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from queue import Empty, Queue
from typing import Any, TypeVar

import pytest

from raftkv.errors import CorruptionError, InvalidArgument, RequestError
from raftkv.node import Applier
from raftkv.node.applier import PART_BYTES, ApplyQueue
from raftkv.node.events import Applied, Durable, Event, Failed, Installed, JobDone
from raftkv.raft import Entry, EntryKind, Membership
from raftkv.state.machine import StateMachine
from raftkv.state.machine.state_machine import SMALL_BYTES_MAX
from raftkv.state.mvcc import commands, selection
from raftkv.system.process import wait_until
from tests.node.support import held_commit, noop
from tests.state.machine.support import (
    CLUSTER,
    OWN_PROPOSER,
    Clock,
    all_key_values,
    batch,
    compact,
    delete,
    get,
    open_machine,
    put,
)
from tests.state.machine.test_small_work import lock
from tests.support import WAIT_S

T = TypeVar("T")


class Harness:
    """An applier whose reports are queued; its clock stands still until a test moves it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.clock = Clock()
        self.machine = open_machine(path, clock=self.clock)
        while self.machine.upkeep.do_some():
            pass
        self.events: Queue[Event] = Queue()
        self.applier = Applier(self.machine, self.events.put, wanted=OWN_PROPOSER)
        self.applier.start()

    def next(self, kind: type[T]) -> T:
        """The next report, which must be of this kind; the size of the database is reported now and then."""
        while True:
            event = self.events.get(timeout=WAIT_S)
            if isinstance(event, kind):
                return event
            assert isinstance(event, Durable), event

    @contextmanager
    def commit(self, *, begin: Callable[[], None] = lambda: None) -> Iterator[None]:
        """The applier is in a commit, which lasts as long as this is entered. `begin`: what it waits for."""

        def commit_is_due() -> None:
            self.clock.now_s += 1_000.0
            begin()

        with held_commit(self.machine, commit_is_due):
            yield

    def call(self, job: Callable[[StateMachine], Any]) -> Any:
        self.applier.call(job, lambda result: None)
        return self.next(JobDone).result


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    made = Harness(tmp_path / "state")
    yield made
    made.applier.close()


def test_applied_entries_are_reported_with_responses_to_own_batches(harness: Harness) -> None:
    harness.applier.apply([noop(1), batch(2, put(b"a"), put(b"b")), batch(3, put(b"c"), origin=9)])

    applied = harness.next(Applied)

    assert applied.index == 3
    assert [(ours.sequence, len(ours.answers)) for ours in applied.proposals] == [(2, 2)]
    assert not applied.members_changed


def test_the_responses_to_large_entries_do_not_wait_for_later_entries(harness: Harness) -> None:
    harness.applier.apply([batch(index, put(b"key", bytes(PART_BYTES))) for index in (1, 2)])

    assert [harness.next(Applied).index for _ in range(2)] == [1, 2]


def test_jobs_run_in_order(harness: Harness) -> None:
    """So a read behind the entries it must see needs no further waiting."""
    for index in range(1, 21):
        harness.applier.apply([batch(index, put(b"key", b"%d" % index))])
        harness.applier.call(lambda machine: (machine.applied_index, get(machine, b"key")), print, is_ordered=True)

    for index in range(1, 21):
        assert harness.next(Applied).index == index
        assert harness.next(JobDone).result == (index, b"%d" % index)


def test_a_jobs_callback_runs_on_the_loop(harness: Harness) -> None:
    ran_on: list[int] = []
    harness.applier.call(lambda machine: threading.get_ident(), lambda result: ran_on.append(threading.get_ident()))

    called = harness.next(JobDone)
    assert called.result != threading.get_ident()
    assert ran_on == []
    called.done(called.result)
    assert ran_on == [threading.get_ident()]


def test_a_request_error_is_the_result_of_a_job(harness: Harness) -> None:
    def refuse(machine: StateMachine) -> None:
        raise InvalidArgument("no")

    result = harness.call(refuse)

    assert isinstance(result, RequestError)
    assert harness.call(lambda machine: machine.applied_index) == 0


def test_any_other_exception_ends_the_thread_and_is_reported(harness: Harness) -> None:
    def fail(machine: StateMachine) -> None:
        raise CorruptionError("the tree is broken")

    harness.applier.call(fail, lambda result: None)
    harness.applier.call(lambda machine: "never", lambda result: None)

    assert isinstance(harness.next(Failed).error, CorruptionError)
    harness.applier.close()
    with pytest.raises(Empty):
        harness.events.get_nowait()


def test_an_entry_that_does_not_follow_is_a_bug_and_ends_the_thread(harness: Harness) -> None:
    harness.applier.apply([noop(2)])

    assert isinstance(harness.next(Failed).error, AssertionError)


def test_a_change_of_members_is_reported(harness: Harness) -> None:
    harness.applier.apply([Entry(1, 1, EntryKind.MEMBERSHIP, b"", Membership(voters=frozenset({1, 2})))])
    assert harness.next(Applied).members_changed

    harness.applier.apply([noop(2)])
    assert not harness.next(Applied).members_changed


@pytest.mark.long
def test_applied_entries_are_committed_after_a_while(harness: Harness) -> None:
    harness.applier.apply([batch(1, put(b"key"))])
    assert harness.next(Applied).index == 1
    assert harness.call(lambda machine: machine.durable_index) == 0
    assert harness.events.empty()

    harness.clock.now_s += 1_000.0

    durable = harness.events.get(timeout=WAIT_S)
    assert isinstance(durable, Durable)
    assert durable.index == 1
    assert durable.bytes_on_disk >= durable.bytes_in_use > 0


@pytest.mark.long
def test_a_commit_by_a_job_is_reported(harness: Harness) -> None:
    harness.applier.apply([batch(1, put(b"key"))])
    harness.next(Applied)
    harness.call(lambda machine: machine.commit())

    durable = harness.events.get(timeout=WAIT_S)

    assert isinstance(durable, Durable)
    assert durable.index == 1


def revisions(batches: Iterable[Any]) -> list[tuple[int, list[int]]]:
    return [(one.sequence, [answer.header.revision for answer in one.answers]) for one in batches]


@pytest.mark.long
def test_puts_are_applied_during_a_commit_and_a_long_job_waits(harness: Harness) -> None:
    harness.applier.apply([batch(1, put(b"a"))])
    harness.next(Applied)

    with harness.commit():
        harness.applier.apply([batch(2, put(b"b"), put(b"c")), batch(3, put(b"a"), origin=9)])
        harness.applier.call(all_key_values, lambda result: None)
        harness.applier.apply([batch(4, put(b"d"))])
        assert [revisions(harness.next(Applied).proposals) for _ in range(2)] == [[(2, [3, 4])], [(4, [6])]]
        assert harness.events.empty()
        assert harness.applier.committing_index == 1

    assert harness.next(Applied).index == 4
    assert list(harness.next(JobDone).result) == [b"a", b"b", b"c", b"d"]


@pytest.mark.long
def test_the_deadline_of_a_lock_from_inside_a_commit_is_reported_at_its_end(harness):
    harness.applier.apply([batch(1, put(b"a"))])
    harness.next(Applied)

    with harness.commit():
        harness.applier.apply([batch(2, lock(7))])
        assert harness.next(Applied).proposals

    assert harness.next(Applied).clock.next_deadline_ms > 10_000


@pytest.mark.long
def test_queued_puts_and_gets_are_done_when_a_commit_begins(harness: Harness) -> None:
    is_busy, may_begin = threading.Event(), threading.Event()
    harness.applier.apply([batch(1, put(b"a"))])
    harness.next(Applied)
    harness.applier.call(lambda machine: is_busy.set() or may_begin.wait(WAIT_S), lambda result: None)
    assert is_busy.wait(WAIT_S)
    harness.applier.apply([batch(2, put(b"b"))])
    harness.applier.call(lambda machine: get(machine, b"b"), print, is_short=True)

    with harness.commit(begin=may_begin.set):
        harness.next(JobDone)
        assert revisions(harness.next(Applied).proposals) == [(2, [3])]
        assert harness.next(JobDone).result == b"v"


@pytest.mark.long
def test_a_new_watch_does_not_make_puts_wait_for_a_commit(harness: Harness) -> None:
    harness.applier.apply([batch(1, put(b"a"))])
    harness.next(Applied)

    with harness.commit():
        harness.applier.call(lambda machine: machine.revision, print, is_ordered=True)
        harness.applier.observe(lambda machine: JobDone(print, -machine.revision))
        harness.applier.apply([batch(2, put(b"b"))])

        assert [harness.next(JobDone).result for _ in range(2)] == [2, -2]
        assert (harness.next(Applied).index, harness.next(JobDone).result) == (2, -3)


@pytest.mark.long
def test_a_get_does_not_overtake_an_entry_that_waits_for_a_commit(harness: Harness) -> None:
    harness.applier.apply([batch(1, put(b"a"))])
    harness.next(Applied)

    with harness.commit():
        harness.applier.apply([batch(2, delete(b"a", b"b", prev_kv=True))])
        harness.applier.call(lambda machine: get(machine, b"a"), print, is_short=True)
        assert harness.events.empty()

    assert harness.next(Applied).index == 2
    assert harness.next(JobDone).result is None


@pytest.mark.parametrize(("commit_s", "commit_bytes"), [(10.0, 1 << 20), (0.0, 1)], ids=["slow", "large"])
def test_a_long_job_waits_for_one_commit_although_puts_make_the_next_one_due(tmp_path, commit_s, commit_bytes):
    clock, seen = Clock(), []
    machine = open_machine(tmp_path, clock=clock, commit_bytes=commit_bytes)
    while machine.upkeep.do_some():
        pass
    applier = ApplyQueue(machine, lambda _: None, wanted=OWN_PROPOSER)
    write_commit = machine.write_commit

    def write_beside_jobs():
        applier.apply([batch(2, put(b"b"))])
        for _ in range(3):
            applier.call(lambda machine: seen.append(list(all_key_values(machine))), print)
        clock.now_s += commit_s
        write_commit()

    applier.apply([batch(1, put(b"a"))])
    applier.call(lambda _: setattr(clock, "now_s", clock.now_s + 10), print)
    while applier.committing_index is None:
        applier.work(wait_s=0)
    machine.write_commit = write_beside_jobs
    applier.work(wait_s=0)
    machine.write_commit = write_commit
    while applier.backlog and applier.committing_index is None:
        applier.work(wait_s=0)

    assert seen == [[b"a", b"b"]] * 3
    assert applier.committing_index == (None if commit_s else 2)
    applier.finish()
    while applier.work(wait_s=0):
        pass


def rests(harness: Harness) -> bool:
    """Whether its thread waits for something to do."""
    is_free = harness.applier._state_lock.acquire(timeout=WAIT_S)
    harness.applier._state_lock.release()
    return is_free


def test_a_put_is_applied_at_once_by_an_idle_node(tmp_path: Path) -> None:
    machine, events = open_machine(tmp_path), []
    applier = ApplyQueue(machine, events.append, wanted=OWN_PROPOSER)
    applier.pause()

    applier.apply([batch(1, put(b"a"))])

    assert (revisions(events[0].proposals), applier.backlog) == ([(1, [2])], 0)
    machine.close()


def test_an_idle_node_runs_a_short_job_on_the_loop_after_earlier_puts(harness: Harness) -> None:
    assert rests(harness)
    harness.applier.apply([batch(1, put(b"key", b"1"))])
    found: list[Any] = []

    harness.applier.call(lambda machine: (get(machine, b"key"), threading.get_ident()), found.append, is_short=True)

    assert found == [(b"1", threading.get_ident())]


def test_the_loop_reads_no_value_after_a_large_one(harness: Harness) -> None:
    """Sixty clients that each read a value of 1.4 MB at the same time blocked the event loop for 160 ms."""
    harness.applier.apply([batch(1, put(b"large", bytes(100_000)), put(b"small"))])
    harness.next(Applied)
    harness.call(lambda machine: machine.gets([b"small"]))
    on_loop: list[Any] = []

    for _ in range(3):
        assert rests(harness)
        harness.applier.call(lambda machine: machine.gets([b"large"]), on_loop.append, is_short=True)
    others = [harness.next(JobDone).result for _ in range(2)]

    assert len(on_loop) == 1
    assert others == on_loop * 2


def test_a_short_job_waits_for_the_thread_while_that_is_busy(harness: Harness) -> None:
    is_busy, may_end, found = threading.Event(), threading.Event(), list[Any]()
    harness.applier.call(lambda _: is_busy.set() or may_end.wait(WAIT_S), lambda _: None)
    assert is_busy.wait(WAIT_S)

    harness.applier.call(lambda _: threading.get_ident(), found.append, is_short=True)

    assert found == []
    may_end.set()
    harness.next(JobDone)
    assert harness.next(JobDone).result != threading.get_ident()


def test_an_idle_node_applies_a_watched_put_on_the_loop(harness: Harness) -> None:
    harness.call(lambda machine: get(machine, b"key"))
    ran_on: list[int] = []
    harness.applier.observe(lambda _: ran_on.append(threading.get_ident()))
    harness.call(lambda _: None)
    ran_on.clear()
    assert rests(harness)

    harness.applier.apply([batch(1, put(b"key"))])
    harness.next(Applied)

    assert ran_on == [threading.get_ident()]


def test_an_observer_sees_a_put_that_was_given_before_it_began(tmp_path: Path) -> None:
    """Otherwise, a new watch gets the event of this put only after another write."""
    machine = open_machine(tmp_path)
    applier = ApplyQueue(machine, lambda _: None, wanted=OWN_PROPOSER)
    seen: list[bytes | None] = []
    applier.observe(lambda machine: seen.append(get(machine, b"key")))

    applier.pause()
    applier.apply([batch(1, put(b"key"))])
    applier.resume()
    applier.finish()
    while applier.work():
        pass

    assert seen == [None, b"v"]


def test_a_put_on_the_loop_does_not_overtake_an_earlier_job(tmp_path: Path) -> None:
    """Otherwise, a new watch begins after a put that was sent later."""
    machine = open_machine(tmp_path)
    applier = ApplyQueue(machine, lambda _: None, wanted=OWN_PROPOSER)
    seen: list[bytes | None] = []
    applier.observe(lambda _: None)
    applier.work()

    applier.pause()
    applier.call(lambda machine: seen.append(get(machine, b"key")), lambda _: None, is_ordered=True)
    applier.apply([batch(1, put(b"key"))])
    applier.resume()
    applier.finish()
    while applier.work():
        pass

    assert seen == [None]


@pytest.mark.parametrize("is_behind_entry", [False, True])
def test_an_ordered_job_needs_the_thread_only_behind_other_jobs(tmp_path: Path, is_behind_entry: bool) -> None:
    machine, events = open_machine(tmp_path), []
    applier = ApplyQueue(machine, events.append, wanted=OWN_PROPOSER)
    applier.pause()
    if is_behind_entry:
        applier.apply([batch(1, put(b"key", bytes(SMALL_BYTES_MAX)))])

    applier.call(lambda machine: machine.revision, print, is_ordered=True)

    assert (len(events), applier.backlog) == ((0, 2) if is_behind_entry else (1, 0))
    applier.resume()
    applier.finish()
    while applier.work():
        pass
    assert [event.result for event in events if isinstance(event, JobDone)] == [1 + is_behind_entry]


def test_a_large_put_is_applied_on_the_thread(harness: Harness) -> None:
    harness.call(lambda machine: get(machine, b"key"))
    ran_on: list[int] = []
    harness.applier.observe(lambda _: ran_on.append(threading.get_ident()))
    harness.call(lambda _: None)
    ran_on.clear()
    assert rests(harness)

    harness.applier.apply([batch(1, put(b"key", bytes(SMALL_BYTES_MAX)))])

    assert revisions(harness.next(Applied).proposals) == [(1, [2])]
    harness.call(lambda _: None)
    assert len(ran_on) == 1
    assert ran_on != [threading.get_ident()]


def test_an_idle_applier_removes_compacted_versions(harness: Harness) -> None:
    harness.applier.apply([batch(1, *(put(b"key", b"%d" % n) for n in range(50))), batch(2, compact(40))])

    assert wait_until(lambda: harness.machine.swept_revision == 40, WAIT_S)


def test_space_that_a_compaction_frees_is_reported_without_a_further_entry(tmp_path: Path) -> None:
    """Otherwise a node over its quota would go on refusing puts."""
    clock, events = Clock(), []
    machine = open_machine(tmp_path, clock=clock)
    jobs = ApplyQueue(machine, events.append, wanted=OWN_PROPOSER)
    machine.apply([batch(1, *(put(b"key", bytes(10_000)) for _ in range(50))), batch(2, compact(51))])
    machine.commit()
    for _ in range(3):
        jobs.work(wait_s=0)
        clock.now_s += 2

    before, after = (event for event in events if isinstance(event, Durable))
    assert after.bytes_in_use < before.bytes_in_use / 5
    machine.close()


def test_a_busy_applier_removes_compacted_versions(harness: Harness) -> None:
    is_busy, are_queued = threading.Event(), threading.Event()
    harness.applier.call(lambda machine: is_busy.set() or are_queued.wait(WAIT_S), lambda result: None)
    assert is_busy.wait(WAIT_S)
    harness.applier.apply([batch(1, *(put(b"key", b"%d" % n) for n in range(50))), batch(2, compact(40))])
    for _ in range(100):
        harness.applier.call(lambda machine: machine.swept_revision, lambda result: None)
    are_queued.set()

    assert harness.next(JobDone).result
    harness.next(Applied)
    seen = [harness.next(JobDone).result for _ in range(100)]

    assert seen[0] < 40
    assert seen[-1] == 40


def test_a_snapshot_is_installed_in_order(harness: Harness, tmp_path: Path) -> None:
    origin = open_machine(tmp_path / "origin")
    origin.apply([noop(1), batch(2, put(b"from afar"))])
    meta = origin.prepare_snapshot()(tmp_path / "file")
    origin.close()
    harness.applier.apply([noop(1)])
    harness.applier.install(tmp_path / "file", meta)
    harness.applier.apply([batch(3, put(b"after"))])

    assert harness.next(Applied).index == 1
    assert harness.next(Installed).snapshot == meta
    assert harness.next(Applied).index == 3
    assert list(harness.call(all_key_values)) == [b"after", b"from afar"]


def test_a_damaged_snapshot_ends_the_thread(harness: Harness, tmp_path: Path) -> None:
    origin = open_machine(tmp_path / "origin")
    origin.apply([noop(1)])
    meta = origin.prepare_snapshot()(tmp_path / "file")
    origin.close()
    content = bytearray((tmp_path / "file").read_bytes())
    content[100] ^= 1
    (tmp_path / "file").write_bytes(content)

    harness.applier.install(tmp_path / "file", meta)

    assert isinstance(harness.next(Failed).error, CorruptionError)


def test_the_state_can_be_opened_again_after_a_failure(harness: Harness) -> None:
    """A member that repairs itself does that. LMDB's refusal used to hide the first error."""

    def fail(_machine: object) -> None:
        raise CorruptionError("the tree is broken")

    harness.applier.call(fail, lambda _: None)
    harness.next(Failed)

    assert harness.applier.close(WAIT_S)

    open_machine(harness.path).close()


def test_close_finishes_queued_jobs_and_commits(harness: Harness) -> None:
    for index in range(1, 11):
        harness.applier.apply([batch(index, put(b"%02d" % index))])

    harness.applier.close()

    again = open_machine(harness.path)
    assert again.records.cluster_id == CLUSTER
    assert again.durable_index == 10
    assert len(all_key_values(again)) == 10
    again.close()


def test_short_reads_do_not_wait_for_a_large_deletion(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "SLICES_PER_STEP", 1)
    events: list[Event] = []
    applier = ApplyQueue(open_machine(tmp_path), events.append, wanted=OWN_PROPOSER)
    applier.apply([batch(1, *[put(b"%05d" % number) for number in range(3 * selection.SLICE_KEYS)])])
    applier.work()
    events.clear()

    applier.apply([batch(2, delete(b"0", b"1")), noop(3)])
    for is_local in (False, True):
        applier.call(lambda machine: get(machine, b"00000"), lambda _: None, is_short=True, is_local=is_local)
    while applier.backlog:
        applier.work()

    results = [one.result if isinstance(one, JobDone) else type(one) for one in events]
    assert results == [b"v", Applied, None]
    applier.finish()
    applier.work()


def test_a_snapshot_waits_until_a_large_deletion_is_written(tmp_path: Path) -> None:
    """Other jobs run in between, because the node writes the deletion in steps."""
    events: list[Event] = []
    machine = open_machine(tmp_path / "state")
    applier = ApplyQueue(machine, events.append, wanted=OWN_PROPOSER)
    applier.apply([batch(1, *[put(b"%05d" % number) for number in range(6_000)]), batch(2, delete(b"0", b"1"))])

    applier.call(lambda machine: machine.prepare_snapshot(), lambda _: None)
    applier.call(lambda _: "another job", lambda _: None)
    while applier.backlog:
        applier.work()

    other, prepared = [one.result for one in events if isinstance(one, JobDone)]
    assert other == "another job"
    prepared.close()
    machine.close()


def test_nothing_is_committed_after_a_failure_on_the_loop(tmp_path):
    machine, events = open_machine(tmp_path, clock=Clock()), []
    applier = ApplyQueue(machine, events.append, wanted=OWN_PROPOSER)
    applier.apply([batch(1, delete(b"a"))])
    applier.work()
    applier.pause()

    applier.call(lambda _: 1 / 0, lambda _: None, is_short=True)
    assert isinstance(events[-1], Failed)
    applier.resume()
    applier.finish()
    while applier.work(wait_s=0):
        pass

    assert (machine.applied_index, machine.durable_index) == (1, 0)
    machine.close()


def test_the_loop_is_woken_only_after_the_observer_has_read_the_state(tmp_path):
    machine, events = open_machine(tmp_path, clock=Clock()), []
    applier = ApplyQueue(machine, events.append, wanted=OWN_PROPOSER)
    applier.observe(lambda _: JobDone(print, len(events)))
    applier.work()
    events.clear()

    applier.apply([batch(1, delete(b"a"))])
    applier.work()

    assert [type(event) for event in events] == [Applied, JobDone]
    assert events[1].result == 0
    machine.close()
