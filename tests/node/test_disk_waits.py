"""The event loop stops its small work after a few waits for the disk, but not because the host is busy.

Small work is what the event loop applies or reads itself, instead of the apply thread. `wanted` names the proposer
whose batches get responses. `batch` builds a log entry from commands, and `apply` applies commands as the next one.
"""

from functools import partial

import pytest

from raftkv.node.applier import ApplyQueue
from raftkv.node.events import Applied, JobDone
from raftkv.node.requests.reads import Read, Reply, run_jobs
from raftkv.state.mvcc import disk_waits
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.store import Store
from tests.state.machine.support import OWN_PROPOSER, Clock, apply, batch, open_machine, put
from tests.state.machine.test_small_work import raise_version

KEYS = [b"%02d" % number for number in range(40)]


class Host:
    """An apply queue without a thread, on a host where each read of a value takes 4 ms."""

    def __init__(self, path, monkeypatch):
        self.clock, self.events = Clock(), []
        self.is_cold = True
        self.faults = self.reads = 0
        monkeypatch.setattr(disk_waits, "major_faults", lambda: self.faults)
        self.machine = open_machine(path, clock=self.clock)
        raise_version(self.machine)
        apply(self.machine, *map(put, KEYS))
        value = Store.value

        def slow_value(store, packed):
            self.clock.now_s += 0.004
            self.reads += 1
            self.faults += self.is_cold
            return value(store, packed)

        monkeypatch.setattr(Store, "value", slow_value)
        self.queue = ApplyQueue(self.machine, self.events.append, wanted=OWN_PROPOSER, clock=self.clock)
        self.queue.pause()

    def give(self, *commands):
        """Pass each command in an entry of its own."""
        self.queue.apply([batch(index, one) for index, one in enumerate(commands, self.queue.given_index + 1)])

    def get(self, key):
        self.queue.call(lambda machine: machine.gets([key]), self.events.append, is_short=True)

    def run_thread(self):
        self.queue.resume()
        while self.queue.backlog:
            self.queue.work(wait_s=0)
        self.queue.pause()

    def begin_commit(self):
        self.queue.resume()
        self.clock.now_s += 1000
        self.queue.call(lambda _: None, print)
        self.queue.work(wait_s=0)
        assert self.queue.committing_index is not None
        self.queue.pause()

    def watch(self):
        """Return the list that gets the new changes with their previous values, and the function that reads them."""
        reader, seen = ChangeReader(self.machine.revision + 1, is_live=True), []

        def look(machine):
            seen.extend(machine.changes(reader, records=1000, size=1 << 20, previous=True).changes)

        self.queue.observe(look)
        self.run_thread()
        return seen, look


@pytest.fixture
def host(tmp_path, monkeypatch):
    made = Host(tmp_path, monkeypatch)
    yield made
    made.run_thread()
    made.machine.close()


def gets(host):
    for key in KEYS:
        host.get(key)


def one_round_of_gets(host):
    reads = [Read(lambda machine, key=key: machine.gets([key]), Reply(print, {}), is_short=True) for key in KEYS]
    host.queue.call(partial(run_jobs, reads=reads), host.events.append, is_short=True)


def puts_with_previous_values(host):
    for key in KEYS:
        host.give(put(key, prev_kv=True))


def watched_puts(host):
    host.watch()
    host.give(*map(put, KEYS))


LOADS = [gets, one_round_of_gets, puts_with_previous_values, watched_puts]


@pytest.mark.parametrize("is_in_commit", [False, True])
@pytest.mark.parametrize("load", LOADS)
def test_the_event_loop_reads_only_a_few_values_from_the_disk(host, load, is_in_commit):
    if is_in_commit:
        host.begin_commit()

    load(host)

    assert 1 <= host.reads <= 4


@pytest.mark.parametrize("load", LOADS)
def test_a_busy_host_with_a_warm_cache_keeps_the_fast_path(host, load):
    host.is_cold = False

    load(host)

    assert (host.reads, host.queue.backlog) == (len(KEYS), 0)


@pytest.mark.parametrize("is_cold", [False, True])
def test_an_entry_with_many_reads_is_left_to_the_thread_after_a_few_from_the_disk(host, is_cold):
    host.is_cold = is_cold

    host.queue.apply([batch(host.queue.given_index + 1, *(put(key, prev_kv=True) for key in KEYS))])

    assert (host.reads <= 4, host.queue.backlog) == (is_cold, is_cold)


def test_the_apply_thread_does_in_order_what_the_event_loop_has_left(host):
    seen, look = host.watch()
    host.give(*map(put, KEYS[:20]))
    host.give(*(put(key, b"new") for key in KEYS[20:]))
    host.queue.call(look, print)
    host.get(KEYS[-1])

    host.run_thread()

    assert [(change.key, change.previous is not None) for change in seen] == [(key, True) for key in KEYS]
    assert sum(len(event.proposals) for event in host.events if isinstance(event, Applied)) == len(KEYS)
    assert b"new" in [event for event in host.events if isinstance(event, JobDone)][-1].result[0]


def test_the_fast_path_returns_soon_after_the_waits_have_ended(host):
    gets(host)
    host.is_cold = False
    host.run_thread()

    gets(host)

    assert host.queue.backlog == 0


def test_a_rare_read_from_the_disk_keeps_the_fast_path(host):
    for key in KEYS:
        host.clock.now_s += 0.05
        host.get(key)

    assert (host.reads, host.queue.backlog) == (len(KEYS), 0)
