"""Checks the four promises of `docs/backup.md` against a model, during random histories in virtual time.

`raftkv.backup` explains the parts of a continuous backup, such as its archive, timelines, bases and standby.
docs/glossary.md explains *founder*.
"""

from __future__ import annotations

import math
import shutil
import tempfile
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from raftkv.backup import archive, health, ownership, retention, verifying
from raftkv.backup.archive import Archive, no_progress
from raftkv.backup.board import DAY_S, Options
from raftkv.backup.errors import BackupError
from raftkv.backup.moments import LACK_MAX_S
from raftkv.backup.plan import plan_for
from raftkv.backup.replay import LATEST, Target
from raftkv.backup.source import Source
from raftkv.backup.standby import Standby
from raftkv.backup.work_directory import WorkDirectory
from raftkv.pb.backup_pb2 import Base
from tests.backup.simulation import Clocks, Cluster, Killed, Link, Process
from tests.backup.world import raftkv
from tests.state.machine.support import all_key_values

pytestmark = pytest.mark.long

BASE_EVERY_S = 300.0
KEEPS = st.sampled_from([None, 2 * BASE_EVERY_S, 0.0])
SLOTS = st.sampled_from(["first", "second"])


class Promises(RuleBasedStateMachine):
    """The model is the cluster's record of when it has written what, and the shortest retention that was asked for."""

    def __init__(self):
        super().__init__()
        self.root = Path(tempfile.mkdtemp(prefix="raftkv-promises-"))
        self.clocks, self.patch = Clocks(), pytest.MonkeyPatch()
        self.clocks.install(self.patch)
        self.patch.setattr(archive, "PACK_SEGMENTS", 4)
        self.patch.setattr(retention, "NEW_KEEP_S", BASE_EVERY_S)
        self.patch.setattr("os.fsync", lambda _: None)
        self.cluster, self.other = (Cluster(self.root / f"cluster-{n}", self.clocks, founder=n) for n in (1, 2))
        self.shared = SimpleNamespace(objects={}, unreadable=set())
        self.archive = Archive(Link(self.shared))
        self.processes, self.stored_at, self.moments = {}, {}, []
        self.is_damaged = False

    def teardown(self):
        for process in self.processes.values():
            process.kill()
        for cluster in (self.cluster, self.other):
            cluster.machine.close(commit=False)
        self.patch.undo()
        shutil.rmtree(self.root)

    def tick(self, seconds=0.0):
        self.moments.append(self.clocks.now + seconds * 0.9)
        self.clocks.now += seconds
        for slot, process in list(self.processes.items()):
            try:
                if not process.is_paused:
                    process.step()
            except Killed:
                self.kill(slot)
        for name in self.shared.objects:
            self.stored_at.setdefault(name, self.clocks.now)

    def restored(self, target, timeline=0):
        """Return the restored revision, after a comparison of its keys; None if the restore fails."""
        try:
            plan = plan_for(self.archive, target, no_progress, timeline=timeline)
            with plan.restored(self.root / "state", no_progress) as replay:
                revision = replay.machine.revision
                assert all_key_values(replay.machine) == all_key_values(self.cluster.machine, revision)
                assert revision >= self.cluster.revision_at(replay.complete_at - 0.01), "it claims writes that it lacks"
                return revision
        except BackupError:
            return None

    @contextmanager
    def without(self, name):
        data = self.shared.objects.pop(name)
        yield
        self.shared.objects[name] = data

    def check_offers(self, *, is_thorough=False):
        """Restore the ends of each range that `status` offers, and its middle or all of it. Returns the revisions."""
        offered = set()
        for part in health.examine(self.archive, no_progress).restorable:
            revisions = range(part.bases[0].stamp.revision, part.last_revision + 1)
            offered.update(revisions)
            for revision in revisions if is_thorough else {revisions[0], revisions[len(revisions) // 2], revisions[-1]}:
                assert self.restored(Target(revision=revision), part.number) == revision
            first_at = part.bases[0].stamp.end + 0.001
            for moment in (first_at, max(first_at, part.stamp.begin - 0.001)) if is_thorough else ():
                assert self.restored(Target(time=moment), part.number) in revisions
        return offered

    def check_standby(self, slot):
        self.kill(slot)
        with closing(Standby(WorkDirectory(self.root / slot))) as standby:
            if standby.note is not None:
                machine = standby.open().machine
                assert machine.revision <= self.cluster.machine.revision
                assert all_key_values(machine) == all_key_values(self.cluster.machine, machine.revision)

    def run_a_copy(self, writes, *, has_gap=False):
        """Back up a copy of the cluster to the same archive, with a base of its own."""
        path = Path(tempfile.mkdtemp(dir=self.root))
        copy = Cluster(path / "cluster", self.clocks, founder=1, original=self.cluster)
        copy.compacted = copy.machine.applied_index if has_gap else 0
        process = Process(copy, self.shared, path / "work", Options(keep_s=0, base_every_s=1), self.clocks)
        for _ in range(writes):
            copy.write()
        for _ in range(2):
            self.clocks.now += 2
            process.step()
        process.kill()
        copy.machine.close(commit=False)

    @initialize(keep_s=KEEPS)
    def begin(self, keep_s):
        self.keep_s = BASE_EVERY_S if keep_s is None else math.inf
        self.start("first", keep_s)
        self.work(2, 60)

    @rule(slot=SLOTS, keep_s=KEEPS)
    def start(self, slot, keep_s):
        self.kill(slot)
        options = Options(keep_s=keep_s, base_every_s=BASE_EVERY_S, verify_every_s=BASE_EVERY_S)
        self.processes[slot] = Process(self.cluster, self.shared, self.root / slot, options, self.clocks)
        self.keep_s = min(self.keep_s, keep_s or math.inf)
        self.tick(1)

    @rule()
    def start_for_another_cluster(self):
        self.kill("other")
        self.processes["other"] = Process(self.other, self.shared, self.root / "other", Options(keep_s=1), self.clocks)
        self.tick(1)

    @rule(slot=SLOTS)
    def kill(self, slot):
        if process := self.processes.pop(slot, None):
            process.kill()

    @rule(slot=SLOTS)
    def pause_or_resume(self, slot):
        if process := self.processes.get(slot):
            process.is_paused = not process.is_paused

    @rule(slot=SLOTS, countdown=st.integers(0, 12), fate=st.sampled_from(["kill", "refusal", "lost response"]))
    def fail_a_request(self, slot, countdown, fate):
        if process := self.processes.get(slot):
            process.link.countdown, process.link.fate = countdown, fate
        self.work(3, 110)

    @rule(writes=st.integers(1, 8), pause_s=st.sampled_from([110, 1]))
    def work(self, writes, pause_s):
        for _ in range(writes):
            self.tick(pause_s)
            self.clocks.now += 0.1
            self.cluster.write()
            self.tick(1)

    @rule()
    def miss_writes(self):
        """Every process hangs for ten minutes."""
        self.clocks.now += 300
        self.cluster.write()
        self.tick(300)

    @rule()
    def compact_the_log(self):
        self.cluster.write()
        self.cluster.compacted = self.cluster.machine.applied_index
        self.work(1, 1)

    @rule(clocks=st.sampled_from([("member", "host"), ("member",), ("host",)]), days=st.sampled_from([400, -400]))
    def jump_and_return(self, clocks, days):
        self.clocks.errors |= dict.fromkeys(clocks, days * DAY_S)
        timelines = self.archive.timeline_numbers()[-1]
        self.work(2, 1)
        self.only_the_retention_deletes()
        self.clocks.errors |= dict.fromkeys(clocks, 0.0)
        self.work(1, 61)
        if self.archive.timeline_numbers()[-1] != timelines:  # Nothing can show that its first times are too early.
            self.moments = [self.clocks.now]

    @rule(
        folder=st.sampled_from(["/parts/", "/log/", "/bases/", "/packs/"]),
        which=st.sampled_from([slice(None), slice(-1, None), slice(-2, -1), slice(1)]),
        is_lost=st.booleans(),
    )
    def damage(self, folder, which, is_lost):
        for name in sorted(name for name in self.shared.objects if folder in name)[which]:
            self.is_damaged = True
            self.shared.objects.pop(name) if is_lost else self.shared.unreadable.add(name)
        self.check_offers()

    @precondition(lambda self: not self.is_damaged)
    @rule(which=st.integers(0, 999), is_large=st.booleans())
    def lose_any_object(self, which, is_large):
        names = sorted(self.shared.objects)
        with self.without(names[which % len(names)]), self.patch.context() as patch:
            if is_large:
                patch.setattr(health, "READ_OBJECTS_MAX", 0)
            self.check_offers()

    @rule()
    def mistype_the_retention(self):
        """The model's retention stays, because the process ends at once."""
        self.start("first", None)
        self.processes["typo"] = Process(self.cluster, self.shared, self.root / "typo", Options(keep_s=1), self.clocks)
        self.tick(1)
        self.kill("typo")
        for _ in range(3):
            self.tick(30)
        assert retention.stored_in(self.archive).keep_s != 1

    @precondition(lambda self: not self.is_damaged)
    @rule(theirs=st.integers(0, 3), ours=st.integers(0, 5), restarts=st.booleans(), has_gap=st.booleans())
    def a_standby_does_not_follow_a_copy(self, theirs, ours, restarts, has_gap):
        """The copy can take the archive, so the history then continues with the earlier objects."""
        self.kill("second")
        self.start("first", None)
        self.tick(61)
        objects, stored_at = dict(self.shared.objects), dict(self.stored_at)
        self.run_a_copy(theirs, has_gap=has_gap)
        if restarts:
            self.start("first", None)
        self.clocks.now += 0.1
        for _ in range(ours):
            self.cluster.write()
        for seconds in (61, 1, 1):
            self.tick(seconds)
        assert "a copy of it" in self.processes["first"].failure
        self.check_standby("first")
        self.shared.objects.clear()
        self.shared.objects.update(objects)
        self.stored_at = stored_at

    @rule()
    def a_live_cluster_keeps_its_archive(self):
        self.start("first", None)
        self.work(1, 61)
        self.clocks.while_sleeping = self.tick
        with suppress(BackupError):  # `raftkv backup new-timeline` fails then, too.
            last = self.archive.span(self.archive.timeline_numbers()[-1])
            assert not ownership.is_of_cluster(last, Source(self.other))
            for successor in (Source(self.other).present(), last.timeline):
                assert ownership.is_still_written(self.archive, last, successor, no_progress) or self.is_damaged
        self.clocks.while_sleeping = lambda: None

    @invariant()
    def a_restore_gives_what_was_asked_for(self):
        for moment in self.moments[-1], self.moments[-3:][0], self.moments[len(self.moments) // 2]:
            with suppress(BackupError):
                index = plan_for(self.archive, Target(time=moment), no_progress).target.index
                assert self.cluster.revision_at(moment - LACK_MAX_S) <= index + 1 <= self.cluster.revision_at(moment)

    @invariant()
    def green_means_restorable(self):
        found, latest = health.examine(self.archive, no_progress), self.restored(LATEST)
        if not found.problems:
            assert latest == found.restorable[-1].last_revision
        if not self.is_damaged:
            assert verifying.verify(self.archive, found.spans, no_progress) == []
            oldest = found.restorable[0].bases[0].stamp.revision + 1
            if oldest <= found.restorable[0].last_revision and len(found.restorable) == 1:
                assert self.restored(Target(revision=oldest)) == oldest

    @invariant()
    def only_the_retention_deletes(self):
        if (first := self.archive.first_kept()) > (1, 1):
            assert self.clocks.now - self.stored_at[archive.base_name(*first)] >= self.keep_s - 60

    @invariant()
    def no_other_cluster_writes(self):
        for name in self.shared.objects.keys() - self.shared.unreadable:
            assert "/bases/" not in name or self.archive.read(name, Base).timeline.founder == 1


TestPromises = pytest.mark.long(Promises.TestCase)
TestPromises.settings = settings(
    max_examples=25, stateful_step_count=15, deadline=None, database=None, derandomize=True
)


@pytest.fixture
def model():
    model = Promises()
    yield model
    model.teardown()


@pytest.mark.parametrize("is_large", [False, True], ids=["read", "listed"])
def test_all_that_status_offers_is_restored_after_the_loss_of_any_one_object(model, is_large):
    model.begin(2 * BASE_EVERY_S)
    model.work(12, 110)
    model.compact_the_log()
    if is_large:
        model.patch.setattr(health, "READ_OBJECTS_MAX", 0)
    whole, names = model.check_offers(is_thorough=True), sorted(model.shared.objects)
    assert all(kind in str(names) for kind in ("expired/", "/packs/", "000002/bases/"))

    for name in names:
        with model.without(name):
            lost = whole - model.check_offers(is_thorough=True)
            # Nothing refers to the last segment of a timeline until the next status is written.
            is_last = name == max(one for one in names if one.startswith(name[:10])) and "/log/" in name
            assert not lost or is_last or health.examine(model.archive, no_progress).problems, name


@pytest.mark.parametrize("folder", ["/bases/", "/parts/", "/log/"])
def test_a_running_process_repairs_the_loss_of_an_object_of_the_latest_state(model, folder):
    model.begin(None)

    model.damage(folder, slice(-1, None), is_lost=True)
    model.work(1, 31)

    assert model.restored(LATEST) == model.cluster.machine.revision


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize(("ours", "has_gap"), [(0, False), (1, False), (3, False), (5, False), (1, True)])
def test_a_standby_keeps_its_data_if_a_copy_takes_the_archive(model, ours, has_gap, restarts):
    model.begin(None)

    model.a_standby_does_not_follow_a_copy(2, ours, restarts, has_gap)


def test_a_new_standby_does_not_begin_with_the_base_of_a_copy(model):
    model.begin(None)
    with WorkDirectory(model.root / "second").locked("take-over"):
        model.start("second", None)
    model.run_a_copy(2)

    model.tick(11)

    model.check_standby("second")


@pytest.mark.parametrize("writes", [1, 5], ids=["fewer", "more"])
def test_a_take_over_does_not_replace_own_writes_by_those_of_a_copy(model, writes):
    model.begin(None)
    model.run_a_copy(2)
    for _ in range(writes):
        model.cluster.write()
    model.tick(1)
    model.kill("first")
    model.patch.setattr(Archive, "at", lambda *_: model.archive)
    places = ("--work-dir", model.root / "first", "--data-dir", model.root / "new")
    command = ("backup", "take-over", "archive", *places, "--force", "--yes", "--prepare-only")

    assert "a copy of it has written there" in raftkv(*command).err
    model.check_standby("first")
    assert f"revision {model.cluster.machine.revision} " in raftkv(*command, "--without-archive").out
