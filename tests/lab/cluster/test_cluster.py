"""LocalCluster with real server processes.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster import state as state_file
from raftkv.lab.cluster.probe import NodeAnswer
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from raftkv.lab.errors import LabError
from raftkv.system.process import ProcessRef, processes_with, wait_until
from raftkv.version import CLUSTER_VERSION
from tests.lab.conftest import KNOWS_PEER_DIAL, SERVER_COMMAND, MakeCluster
from tests.support import WAIT_S
from tests.versions.clusters import cluster_versions

NOT_A_SERVER = (sys.executable, "-c", "import sys; print('cannot: no such thing', file=sys.stderr); sys.exit(7)")
NEVER_READY = (sys.executable, "-c", "import time; print('thinking', flush=True); time.sleep(60)")
RAISES_LATE = """
import asyncio, runpy
from raftkv import version
version.CLUSTER_VERSION_MIN = version.CLUSTER_VERSION - 1
from raftkv.server.background.versions import ClusterVersion

async def run_late(self, run=ClusterVersion.run):
    await asyncio.sleep(1)
    await run(self)

ClusterVersion.run = run_late
runpy.run_module("raftkv", run_name="__main__")
"""


def answer_of(cluster: LocalCluster, name: str) -> NodeAnswer | str:
    """The status of a node, however long it takes."""
    return next(node.answer for node in cluster.status(deadline_s=WAIT_S) if node.name == name)


def leading(cluster: LocalCluster) -> list[str]:
    answers = {node.name: node.answer for node in cluster.status(deadline_s=WAIT_S)}
    return [name for name, answer in answers.items() if isinstance(answer, NodeAnswer) and answer.leads]


@pytest.mark.long
@pytest.mark.real_starts
def test_a_local_cluster_of_three_has_one_leader_and_serves_requests(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=3)
    cluster.up()

    status = {node.name: node for node in cluster.status(deadline_s=WAIT_S)}

    assert list(status) == ["n1", "n2", "n3"]
    assert all(node.state == "running" for node in status.values())
    assert all(isinstance(node.answer, NodeAnswer) for node in status.values())
    assert wait_until(lambda: leading(cluster) == [cluster.leader()], WAIT_S)


@pytest.mark.long
def test_a_new_cluster_is_up_only_when_it_has_raised_its_version() -> None:
    """A later raise made a backup store a second base."""
    with LocalCluster.temporary(nodes=1, proxy=False, command=(sys.executable, "-c", RAISES_LATE, "serve")) as cluster:
        cluster.up()

        assert cluster_versions(cluster.endpoints.values()) == {CLUSTER_VERSION}


@pytest.mark.long
def test_nodes_reach_each_other_when_http_proxy_is_set(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("http_proxy", "https_proxy", "grpc_proxy"):
        monkeypatch.setenv(variable, "http://127.0.0.1:9")  # Nothing listens there.
    cluster = make_cluster(proxy=False)

    cluster.up()

    with raftkv.connect(list(cluster.endpoints.values())) as client:
        client.put("key", "value")
        assert client.get("key").text == "value"


@pytest.mark.long
def test_a_killed_leader_is_replaced_and_can_be_restarted(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=3)
    leader = cluster.up()

    cluster.kill(leader)
    assert cluster.process_state(leader) == "killed"
    assert cluster.wait_for_leader(other_than=leader) != leader
    cluster.start([leader])

    assert cluster.process_state(leader) == "running"
    assert isinstance(answer_of(cluster, leader), NodeAnswer)


@pytest.mark.long
def test_a_paused_node_does_not_answer_until_it_is_resumed(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.start()

    cluster.pause("n1")
    (paused,) = cluster.status(deadline_s=0.2)
    cluster.resume("n1")
    (resumed,) = cluster.status(deadline_s=WAIT_S)

    assert (paused.state, paused.answer) == ("paused", "does not answer in time")
    assert resumed.state == "running"
    assert isinstance(resumed.answer, NodeAnswer)


@pytest.mark.long
def test_a_stopped_node_has_its_data_after_a_restart(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.start()
    before = answer_of(cluster, "n1")
    pid = cluster.pid("n1")

    cluster.restart("n1")
    after = answer_of(cluster, "n1")

    assert cluster.pid("n1") not in (pid, None)
    assert isinstance(before, NodeAnswer)
    assert isinstance(after, NodeAnswer)
    assert after.member_id == before.member_id
    assert after.term > before.term


@pytest.mark.long
@pytest.mark.real_starts
def test_a_process_that_exits_by_itself_is_reported_as_crashed(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.start()
    pid = cluster.pid("n1")
    assert pid is not None

    os.kill(pid, signal.SIGKILL)

    assert wait_until(lambda: cluster.process_state("n1") == "crashed", WAIT_S)
    assert cluster.status()[0].answer == "no process"


@pytest.mark.long
def test_a_node_that_fails_to_start_is_reported_with_exit_status_and_log(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(command=NOT_A_SERVER)

    with pytest.raises(LabError, match=r"n1 exited with status 7(.|\n)*cannot: no such thing"):
        cluster.start()


@pytest.mark.long
def test_starting_a_node_that_is_never_ready_fails_at_the_deadline(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(command=NEVER_READY)
    cluster.start(wait=False)
    assert wait_until(lambda: cluster.log_tail("n1") == ["thinking"], WAIT_S)

    with pytest.raises(LabError, match=r"n1 is not ready after 0.1 s(.|\n)*thinking"):
        cluster.start(deadline_s=0.1)


@pytest.mark.long
def test_a_missing_server_command_is_named_in_the_error(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(command=("no-such-server",))

    with pytest.raises(LabError, match="cannot start n1: no-such-server: No such file"):
        cluster.start()


@pytest.mark.long
def test_the_error_for_an_unknown_node_lists_the_existing_ones(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=3)

    with pytest.raises(LabError, match="no node 'n7' in this cluster; it has n1, n2, n3"):
        cluster.kill("n7")
    with pytest.raises(LabError, match=r"n1 is not running \(not started\)"):
        cluster.kill("n1")


@pytest.mark.long
def test_cutting_links_of_a_cluster_without_a_proxy_is_refused(make_cluster: MakeCluster) -> None:
    with pytest.raises(LabError, match="no proxy"):
        make_cluster(nodes=3).partition("n1|n2,n3")


@pytest.mark.long
def test_every_node_of_a_cluster_with_a_gateway_serves_json(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(nodes=3, gateway=True)

    urls = {cluster.http_url(name) for name in cluster.names}
    assert len(urls | {state.client_url for state in cluster.state.nodes.values()}) == 6
    assert len(set(cluster.state.ports)) == 9
    with pytest.raises(LabError, match="no gateway"):
        make_cluster(directory=tmp_path / "without").http_url("n1")


@pytest.mark.parametrize("nodes", [0, 10, -1])
def test_a_number_of_nodes_out_of_range_is_refused(tmp_path: Path, nodes: int) -> None:
    with pytest.raises(LabError, match=f"1 to 9 nodes, not {nodes}"):
        LocalCluster.create(tmp_path, nodes=nodes)


@pytest.mark.long
def test_a_second_local_cluster_in_the_same_directory_is_refused(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()

    with pytest.raises(LabError, match=r"a cluster already exists in"):
        LocalCluster.create(cluster.directory)


def test_data_directories_without_a_state_file_are_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / "n1.raftkv").mkdir()

    with pytest.raises(LabError, match="move it away"):
        LocalCluster.create(tmp_path)


def test_opening_a_directory_without_a_cluster_names_the_directory(tmp_path: Path) -> None:
    with pytest.raises(LabError, match=f"no cluster in {tmp_path}"):
        LocalCluster.load(tmp_path)


@pytest.mark.long
def test_a_foreign_state_file_is_named_in_the_error(tmp_path: Path) -> None:
    (tmp_path / state_file.STATE_FILE).write_text('{"format": 99}')

    with pytest.raises(LabError, match=r"cannot parse .*format 99"):
        LocalCluster.load(tmp_path)


@pytest.mark.long
def test_clusters_started_at_the_same_time_use_different_ports(make_cluster: MakeCluster, tmp_path: Path) -> None:
    clusters = [make_cluster(directory=tmp_path / str(number)) for number in range(4)]

    threads = [threading.Thread(target=cluster.start) for cluster in clusters]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert [cluster.process_state("n1") for cluster in clusters] == ["running"] * 4
    assert len({port for cluster in clusters for port in cluster.state.ports}) == 8


@pytest.mark.long
def test_a_port_in_use_is_named_and_no_node_is_started(make_cluster: MakeCluster, tmp_path: Path) -> None:
    first = make_cluster()
    first.start()
    second = make_cluster(directory=tmp_path / "second")
    raw = json.loads((second.directory / state_file.STATE_FILE).read_text())
    port = first.state.nodes["n1"].client_port
    raw["nodes"]["n1"]["client_port"] = port
    (second.directory / state_file.STATE_FILE).write_text(json.dumps(raw))

    with pytest.raises(LabError, match=f"n1 cannot start: port {port} is in use"):
        second.start()

    assert second.pid("n1") is None


@pytest.mark.long
def test_a_reused_process_id_in_the_state_file_is_never_killed(make_cluster: MakeCluster) -> None:
    """After a reboot the process id may belong to another process."""
    cluster = make_cluster()
    with subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)"]) as stranger:
        state = cluster.state
        state.nodes["n1"].process = ProcessRef(pid=stranger.pid, started="another-boot:1")
        state_file.save(cluster.directory, state)

        assert cluster.process_state("n1") == "crashed"
        with pytest.raises(LabError, match="not running"):
            cluster.kill("n1")
        cluster.down()

        assert stranger.poll() is None
        stranger.kill()


@pytest.mark.long
def test_another_process_can_control_a_cluster_after_its_creator_exited(tmp_path: Path) -> None:
    """Every command of ``cluster/local.py`` is a separate process."""
    directory = tmp_path / "cluster"
    script = (
        "import sys; from pathlib import Path; from raftkv.lab.cluster import LocalCluster;"
        "LocalCluster.create(Path(sys.argv[1]), nodes=1, proxy=False, command=sys.argv[2:]).start()"
    )
    done = subprocess.run([sys.executable, "-c", script, str(directory), *SERVER_COMMAND], check=False)

    with LocalCluster.load(directory) as cluster:
        assert done.returncode == 0
        assert cluster.process_state("n1") == "running"
        cluster.kill("n1")
        cluster.start(["n1"])
        assert isinstance(answer_of(cluster, "n1"), NodeAnswer)
        token = cluster.state.token

    assert not directory.exists()
    assert processes_with(TOKEN_VARIABLE, token) == []


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_nodes_end_when_the_parent_process_is_killed(tmp_path: Path, number: signal.Signals) -> None:
    script = (
        "import sys, time; from pathlib import Path; from raftkv.lab.cluster import LocalCluster\n"
        "with LocalCluster.temporary(nodes=1, proxy=False, command=sys.argv[2:], parent=Path(sys.argv[1])) as c:\n"
        "    c.start(); print(c.state.token, flush=True); time.sleep(60)"
    )
    command = [sys.executable, "-c", script, str(tmp_path), *SERVER_COMMAND]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as parent:
        assert parent.stdout is not None
        token = parent.stdout.readline().strip()
        assert processes_with(TOKEN_VARIABLE, token) != []

        parent.send_signal(number)
        parent.wait(WAIT_S)

    assert wait_until(lambda: processes_with(TOKEN_VARIABLE, token) == [], WAIT_S)
    assert wait_until(lambda: list(tmp_path.iterdir()) == [], WAIT_S)


@pytest.mark.long
def test_a_cluster_stopped_with_keep_data_starts_again_with_its_data(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.start()
    before = answer_of(cluster, "n1")

    cluster.down(keep_data=True)
    assert cluster.process_state("n1") == "stopped"
    again = LocalCluster.load(cluster.directory)
    again.start()
    after = answer_of(again, "n1")
    again.down()

    assert isinstance(before, NodeAnswer)
    assert isinstance(after, NodeAnswer)
    assert after.member_id == before.member_id
    assert not cluster.directory.exists()


@pytest.mark.long
def test_stopping_a_cluster_leaves_foreign_files_in_its_directory(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    (cluster.directory / "notes.txt").write_text("mine")

    cluster.down()

    assert [path.name for path in cluster.directory.iterdir()] == ["notes.txt"]


@pytest.mark.long
@pytest.mark.skipif(not KNOWS_PEER_DIAL, reason="etcd cannot dial its peers through a proxy")
def test_a_cut_off_leader_is_replaced_and_becomes_a_follower_after_healing(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=3, proxy=True)
    old = cluster.up()
    others = [name for name in cluster.names if name != old]

    cluster.partition([[old], others])
    new = cluster.wait_for_leader(other_than=old)
    assert new in others
    assert len(cluster.rules()) == 4
    cluster.heal()

    def all_follow_the_new_leader() -> bool:
        answers = [node.answer for node in cluster.status()]
        return len({a.leader_id for a in answers if isinstance(a, NodeAnswer)} - {0}) == 1 and len(answers) == 3

    assert wait_until(all_follow_the_new_leader, WAIT_S)
    assert cluster.rules() == {}


@pytest.mark.parametrize("name", ["certificates", "tie-breaker"])
def test_a_cluster_refuses_a_directory_whose_files_it_would_delete(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()

    with pytest.raises(LabError, match=f"{name} exists"):
        state_file.make_directory(tmp_path)
