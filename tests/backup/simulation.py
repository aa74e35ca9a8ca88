"""Backup processes in virtual time and on one thread. Only the members' network, the place and the clocks are fakes."""

from __future__ import annotations

from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from types import SimpleNamespace

from raftkv.backup import archive, bases, board, health, ownership, plan, retention, shipping, source, times, verifying
from raftkv.backup.archive import Archive
from raftkv.backup.board import Board
from raftkv.backup.errors import BackupError, Unreadable
from raftkv.backup.merging import Merger
from raftkv.backup.process import StatusWriter
from raftkv.backup.standby import StandbyKeeper
from raftkv.backup.work_directory import WorkDirectory
from raftkv.net.caller import Timeouts
from raftkv.net.endpoints import EndpointOrder
from raftkv.pb import rpc_pb2
from raftkv.pb.backup_pb2 import Position, ReadRequest, ReadResponse, Stamp
from raftkv.state.machine.export import exported
from raftkv.system.daemon_call import fill
from raftkv.wire import encode_entry_parts, entry_checksum
from tests.backup.world import Memory
from tests.state.machine.support import CLUSTER, batch, open_machine, put

START = 1.7e9


class Killed(BaseException):
    """Ends a process at a request to the archive."""


class Clocks:
    """The real time, and the errors of the members' clock and of the backup host's."""

    def __init__(self):
        self.now = START
        self.errors = {"member": 0.0, "host": 0.0}
        self.while_sleeping = lambda: None

    def time(self):
        return self.now + self.errors["host"]

    def monotonic(self):
        return self.now - START

    def sleep(self, seconds):
        self.now += max(seconds, 20)
        self.while_sleeping()

    def install(self, patch):
        for module in (bases, board, health, ownership, plan, retention, shipping, source, times, verifying):
            patch.setattr(module, "time", self)
        patch.setattr("raftkv.backup.process.time", self)
        patch.setattr(archive, "DaemonCall", _called_at_once)


def _called_at_once(work, name):
    fill(future := Future(), work)
    return SimpleNamespace(start=lambda: future)


class Cluster:
    """A state machine with its log, which is also its own `Caller`. Revision N + 1 has the keys 1 to N.

    A copy of an `original` continues with other keys.
    """

    endpoints = ("n1",)
    discovery = None
    order = EndpointOrder()
    timeouts = Timeouts(call_s=1, dial_s=1)

    def __init__(self, path, clocks, founder, original=None):
        path.mkdir()
        self.machine = open_machine(path)
        self.written_at = []
        self.compacted = 0
        self._entries = list(original._entries) if original else []
        self._is_copy = original is not None
        self.machine.apply(self._entries)
        self._clocks = clocks
        self._founder = founder
        self.write()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass

    def write(self):
        entry = batch(index := len(self._entries) + 1, put((b"copy %04d" if self._is_copy else b"%04d") % index))
        self._entries.append(entry)
        self.machine.apply(self._entries[-1:])
        self.written_at.append(self._clocks.now)

    def revision_at(self, moment):
        return 1 + sum(at <= moment for at in self.written_at)

    def reachable(self, _refusals=None):
        return self.endpoints

    def in_turn(self):
        return self.endpoints

    def call(self, path):
        return self.ask("n1", path, ReadRequest(after=len(self._entries)), 1)

    def ask(self, _endpoint, _path, request, _timeout_s):
        now, last = self._clocks.now + self._clocks.errors["member"], len(self._entries)
        is_compacted = request.after < self.compacted
        return ReadResponse(
            header=rpc_pb2.ResponseHeader(cluster_id=CLUSTER),
            stamp=Stamp(begin=now, end=now, index=last, revision=self.machine.revision),
            founder=self._founder,
            start=self._position(min(request.after, last)),
            end=self._position(request.after if is_compacted else last),
            is_compacted=is_compacted,
            entries=[]
            if is_compacted
            else [b"".join(encode_entry_parts(one)) for one in self._entries[request.after :]],
        )

    def _position(self, index):
        return Position(index=index, checksum=entry_checksum(self._entries[index - 1].data))

    @contextmanager
    def stream(self, _endpoint, _path):
        with closing(self.machine.prepare_snapshot().stream()) as sealed:
            blobs = (rpc_pb2.SnapshotResponse(blob=bytes(piece)).SerializeToString() for piece in exported(sealed))
            yield SimpleNamespace(send=len, finish=list, read=lambda: next(blobs, None))


class Link(Memory):
    """One user's access to shared objects. The request after `countdown` more writes meets `fate`."""

    def __init__(self, shared):
        super().__init__()
        self.objects, self.unreadable = shared.objects, shared.unreadable
        self.countdown, self.fate = -1, ""

    def get(self, name):
        if name in self.unreadable and name in self.objects:
            raise Unreadable(f"the object {name} cannot be read")
        return super().get(name)

    def put(self, name, data, *, replaces=False):
        with self._write():
            return super().put(name, data, replaces=replaces)

    def delete(self, name):
        with self._write():
            super().delete(name)

    @contextmanager
    def _write(self):
        is_due, self.countdown = self.countdown == 0, self.countdown - 1
        if is_due and self.fate == "kill":
            self.countdown = 0
            raise Killed
        if is_due and self.fate == "refusal":
            raise BackupError("the request was refused")
        yield
        if is_due:
            raise BackupError("the response was lost")


class Process:
    """The tasks of `raftkv backup run`, of which each makes one step at a time."""

    def __init__(self, cluster, shared, path, options, clocks):
        self.cluster, self.link, self.is_paused = cluster, Link(shared), False
        self.board = Board(stopping=SimpleNamespace(is_set=lambda: False, wait=self._wait))
        own, work = Archive(self.link), WorkDirectory(path)
        self._clocks, self._receiver, self.failure = clocks, None, ""
        self._shipper = shipping.Shipper(own, source.Source(cluster), work, self.board, options)
        self._standby = StandbyKeeper(own, work, self.board)
        self._tasks = [
            retention.RetentionKeeper(own, self.board, options),
            bases.BaseKeeper(own, lambda: cluster, path / "upload.db", self.board, options),
            self._standby,
            health.Inspector(own, self.board),
            verifying.Verifier(own, self.board, options),
            Merger(own, self.board, options),
            StatusWriter(own, self.board),
        ]

    def step(self):
        self._ship()
        for task in self._tasks:
            with suppress(BackupError):  # The process reports it, and repeats the step.
                task.step()

    def kill(self):
        self._standby.close(saves=False)

    def _ship(self):
        try:
            if self._receiver is None:
                self.board.contact = None
                self._receiver = self._shipper.receiver_after(self._shipper.open())
            self._receiver.step(early_s=0)
            while self._shipper.step(self._receiver, wait_s=0):
                pass
        except (BackupError, shipping.Outdated) as error:
            self._receiver, self.failure = None, str(error)
        if self._receiver is not None and not self._receiver.is_wanted:
            self._receiver = None

    def _wait(self, _seconds):
        self._clocks.now += 0.5
        if self._receiver is None:
            self._clocks.now += 20
        self._ship()
