"""Keeps a revert from putting back jobs and schedules that would run a second time.

Their keys are called *work* (`raftkv.cli.keys.work`). A `Step` is one write of the revert. `Move` finds out from the
history what has happened to the work (`raftkv.cli.keys.moving`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from raftkv.backup.revert import Step, keys_in
from raftkv.cli.clients import client_of
from raftkv.cli.keys.work import Recognizer, Work
from raftkv.cli.options import Settings
from raftkv.errors import Compacted, FutureRevision
from raftkv.net.caller import Caller
from raftkv.pb import paths
from raftkv.pb.mvcc_pb2 import KeyValue


def other_keys(earlier: Iterable[KeyValue]) -> Iterator[KeyValue]:
    """Pass on the keys that are not work."""
    work_of = Recognizer().work_of
    return (kv for kv in earlier if not work_of(kv.key, kv.value))


class RevertedWork:
    """The jobs and schedules in the earlier state of a prefix."""

    def __init__(self, settings: Settings, caller: Caller, prefix: bytes) -> None:
        self._settings = settings
        self._caller = caller
        self._prefix = prefix
        self._works: dict[bytes, Work] = {}
        self._mod_revisions: dict[bytes, int] = {}

    def noted(self, earlier: Iterable[KeyValue]) -> Iterator[KeyValue]:
        """Pass on the keys of the earlier state, and remember those of work."""
        work_of = Recognizer().work_of
        for kv in earlier:
            if work := work_of(kv.key, kv.value):
                self._works[kv.key] = work
                self._mod_revisions[kv.key] = kv.mod_revision
            yield kv

    def refused(self, steps: Sequence[Step], revision: int) -> tuple[set[bytes], set[bytes]]:
        """Return the keys whose work is finished or exists in another state, and those whose history is gone.

        Raises:
            RequestError, Failure
        """
        steps = [step for step in steps if step.kv.key in self._works]
        if not steps:
            return set(), set()
        from raftkv.cli.keys.job_history import is_job_itself
        from raftkv.cli.keys.moving import Move

        move, works = Move(), self._works
        missing = {step.kv.key for step in steps if not step.mod_revision}
        for key, work in works.items():
            if key not in missing and is_job_itself(key, work):
                move.add(key, b"", work, exists=True)
        for kv, _ in steps:
            move.add(kv.key, kv.value, works[kv.key], exists=False)
        with client_of(self._settings) as client:
            finished, present = move.finished_and_present(client, self._caller, set(move.lacking.values()))
        moved = {works[key] for key in missing if is_job_itself(key, works[key])} & present
        done = {key for key, work in move.lacking.items() if work in finished or work in moved}
        return done, move.lacking.keys() - done - self._in_history(revision)

    def _in_history(self, revision: int) -> set[bytes]:
        """Return the keys that the cluster's own history has at `revision`. A backup can have another history."""
        found = keys_in(lambda request: self._caller.call(paths.RANGE, request), self._prefix, revision)
        try:
            return {kv.key for kv in found if self._mod_revisions.get(kv.key) == kv.mod_revision}
        except (Compacted, FutureRevision):
            return set()
