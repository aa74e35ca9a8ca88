"""The store waits for no hash, and a stop waits for no snapshot."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from raftkv.node.hashes import Hashes
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.environment import CopyAbortedError
from tests.state.machine.support import apply, open_machine, put

DEADLINE_S = 20
ACTIONS = {
    "stop": lambda machine, _: machine.close(),
    "defragmentation": lambda machine, _: machine.defragment(),
    "snapshot": lambda machine, path: machine.install(path, machine.prepare_snapshot()(path)),
    "full map": lambda machine, _: apply(machine, *(put(b"%d" % key, bytes(1 << 20)) for key in range(20))),
}


def filled(path):
    machine = open_machine(path / "state", map_bytes=1 << 20)
    apply(machine, put(b"a", bytes(1 << 20)))
    return machine


def when_awaited(machine, read, action):
    """Call `read` on another thread as soon as `action` waits for readers, and return its future."""
    waiting = machine.inspect(lambda store: store.environment.waiting)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(waiting.wait, DEADLINE_S)
        reading = pool.submit(read)
        action()
    return reading


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("prepare", [StateMachine.prepare_hash, StateMachine.prepare_check])
def test_a_hash_ends_when_the_store_waits_for_it(tmp_path, prepare, action):
    machine = filled(tmp_path)

    hashing = when_awaited(machine, prepare(machine), lambda: ACTIONS[action](machine, tmp_path / "snapshot"))

    assert isinstance(hashing.exception(), CopyAbortedError)
    if action != "stop":
        assert prepare(machine)().revision == machine.revision
        machine.close()


async def test_the_caller_of_an_aborted_hash_gets_its_result(tmp_path):
    with closing(filled(tmp_path)) as machine:
        aborted, failures = [when_awaited(machine, machine.prepare_hash(), machine.defragment).result], []

        async def prepare(revision):
            return aborted.pop() if aborted else machine.prepare_hash(revision)

        found = await Hashes(prepare, failed=failures.append).at(0, timeout_s=DEADLINE_S)

        assert (found, aborted, failures) == (machine.hash_kv(), [], [])


def test_a_stop_aborts_the_copy_for_a_snapshot(tmp_path):
    machine = filled(tmp_path)
    pieces = machine.prepare_snapshot().stream()
    next(pieces)

    machine.close()

    with pytest.raises(CopyAbortedError):
        list(pieces)


def test_a_defragmentation_lets_the_copy_for_a_snapshot_finish(tmp_path):
    with closing(filled(tmp_path)) as machine:
        prepared = machine.prepare_snapshot()

        copying = when_awaited(machine, lambda: prepared(tmp_path / "snapshot"), machine.defragment)

        assert copying.result().index == machine.applied_index
