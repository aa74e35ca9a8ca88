"""The rule by which a client finds out that history it has seen is gone.

A restore, `--force-new-cluster` or a start from copied files begins a new *timeline*. Its *branch* is the last
revision that it shares with the previous one. The *founder* is a random number that identifies a cluster.
"""

import pytest

from raftkv.net.timelines import SeenHistory, WatchTimeline, add_branches
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.gateway.messages import to_json
from raftkv.state.machine.members import BRANCHES_MAX, MemberTable

A, B, C, STRANGER = 1, 2, 3, 4
TWICE = (store_pb2.Branch(parent=A, revision=100, timeline=B), store_pb2.Branch(parent=B, revision=200, timeline=C))


def header(cluster_id, revision, branches=(), founder=0):
    return add_branches(rpc_pb2.ResponseHeader(cluster_id=cluster_id, revision=revision), branches, founder)


def why_gone(watch, answer, revision):
    return watch.check(answer, start_revision=0, received_revision=revision)


CASES = {
    "a lagging member": (header(A, 5), A, 400, False),
    "a lagging member after a force": (header(A, 5, TWICE), C, 400, False),
    "up to the branch": (header(A, 900, TWICE), A, 100, False),
    "beyond the branch": (header(A, 900, TWICE), A, 101, True),
    "up to the second branch": (header(A, 900, TWICE), B, 200, False),
    "beyond the second branch": (header(A, 900, TWICE), B, 201, True),
    "a timeline that began after the snapshot": (header(A, 900, TWICE), STRANGER, 201, True),
    "an earlier restore that was only watched": (header(A, 900, TWICE), STRANGER, 200, False),
    "nothing was seen": (header(A, 900, TWICE), 0, 400, False),
    "etcd is behind after a restore": (header(B, 399), A, 400, True),
    "etcd is not behind": (header(B, 400), A, 400, False),
    "a proxy names no cluster": (header(0, 5), A, 400, False),
}


@pytest.mark.parametrize(("answer", "timeline", "revision", "is_gone"), CASES.values(), ids=CASES)
def test_a_position_is_gone_only_beyond_its_branch(answer, timeline, revision, is_gone):
    history = SeenHistory()
    history.note(timeline, revision)

    assert bool(why_gone(WatchTimeline(history), answer, revision)) is is_gone


@pytest.mark.parametrize(("founder", "is_gone"), [(7, False), (0, False), (8, True)])
def test_a_cluster_with_the_same_id_and_another_founder_has_another_history(founder, is_gone):
    watch = WatchTimeline(SeenHistory())
    why_gone(watch, header(A, 5, founder=7), 0)

    assert bool(why_gone(watch, header(A, 900, founder=founder), 400)) is is_gone


@pytest.mark.parametrize(("server", "store", "is_gone"), [(5, 399, True), (5, 400, False), (400, 400, False)])
def test_a_read_tells_a_store_that_has_gone_back_from_a_member_that_lags(server, store, is_gone):
    watch = WatchTimeline(SeenHistory())
    why_gone(watch, header(A, server), 400)

    assert (bool(watch.unreached_revision), bool(watch.check_read(store))) == (server < 400, is_gone)


def test_a_loss_is_reported_once():
    lines = []
    history = SeenHistory(lines.append)
    history.note(A, 400)

    for watch, revision in [(WatchTimeline(history), revision) for revision in (150, 400)]:
        why_gone(watch, header(A, 900, TWICE), revision)

    assert lines == [
        "the store has gone back to revision 100, as after a restore, but this client has seen revision 400"
    ]


def test_json_clients_see_no_branches():
    assert to_json(header(A, 5, TWICE)) == to_json(header(A, 5))


def test_a_joining_member_keeps_its_branches_while_it_replays_the_log():
    branches = [store_pb2.Branch(parent=number, timeline=number + 1) for number in range(BRANCHES_MAX + 2)]
    table = MemberTable()

    for branch in branches * 2:
        table = MemberTable.decode(table.with_branch(branch).encode())

    assert list(table.branches) == branches[-BRANCHES_MAX:]
