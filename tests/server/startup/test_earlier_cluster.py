"""A node without data looks for its cluster at the tie-breaker's address before it creates the cluster.

A roster is the member table that one node sends to another. `raftkv.lineage` defines *mark*. docs/glossary.md explains
*tie-breaker*.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import raftkv
from raftkv.config import ServerConfig
from raftkv.errors import DataLostError
from raftkv.lineage import Term
from raftkv.node.tie_breaker import TieBreakerRecord
from raftkv.pb import peer_pb2, rpc_pb2, store_pb2
from raftkv.server.tie_breakers import Credentials, open_record
from raftkv.startup.decision import Create, Facts, Rebuild, Step
from raftkv.startup.facts import next_step
from raftkv.storage import DataDir, Identity
from raftkv.transport.discovery import ask_for_roster
from tests.server.process import ServerProcess, Servers, servers_in
from tests.support import free_port, wait_for

WAIT_S = 30.0


@pytest.fixture
def config(tmp_path: Path) -> ServerConfig:
    """The flags of the first member of a cluster, whose tie-breaker is in a directory."""
    return ServerConfig(
        name="n1",
        data_dir=tmp_path / "n1",
        listen_peer_urls=(f"http://127.0.0.1:{free_port()}",),
        tie_breaker=f"file://{tmp_path}/ties",
    )


async def create_record(config: ServerConfig) -> None:
    Path(config.tie_breaker.removeprefix("file://")).mkdir()
    record = open_record(config.tie_breaker, cluster_id=config.cluster_id, record_id=1, credentials=Credentials())
    await record.create(TieBreakerRecord(1))
    await record.close()


async def waiting(config: ServerConfig) -> tuple[asyncio.Task[Step], str]:
    """Start the check, and return it with the reason why it waits."""
    reasons = asyncio.Queue[str]()
    check = asyncio.create_task(next_step(config, Facts(), reasons.put_nowait))
    async with asyncio.timeout(WAIT_S):
        return check, await reasons.get()


async def test_a_new_cluster_beside_the_records_of_other_clusters_does_not_wait(
    config: ServerConfig, tmp_path: Path
) -> None:
    (tmp_path / "ties" / "7-1").mkdir(parents=True)

    assert isinstance(await next_step(config, Facts(), pytest.fail), Create)


@pytest.mark.long
async def test_a_node_does_not_create_a_cluster_that_has_a_record_until_the_record_is_deleted(
    config: ServerConfig, tmp_path: Path
) -> None:
    await create_record(config)
    check, reason = await waiting(config)
    assert f"its cluster exists already, with the tie-breaker record {config.tie_breaker}/" in reason

    shutil.rmtree(next((tmp_path / "ties").iterdir()))

    async with asyncio.timeout(WAIT_S):
        assert isinstance(await check, Create)


@pytest.mark.long
async def test_a_node_waits_while_the_tie_breaker_cannot_be_read(config: ServerConfig, tmp_path: Path) -> None:
    """After a power cut, the file server may start later than the node."""
    check, reason = await waiting(config)
    assert f"--tie-breaker cannot be read: {tmp_path}/ties: No such file or directory" in reason

    (tmp_path / "ties").mkdir()

    async with asyncio.timeout(WAIT_S):
        assert isinstance(await check, Create)


async def test_one_of_several_first_members_does_not_wait_for_the_tie_breaker(config: ServerConfig) -> None:
    """It cannot create the cluster without a majority of them."""
    members = {"n1": config.listen_peer_urls, "n2": (f"http://127.0.0.1:{free_port()}",)}
    config = replace(config, initial_cluster=members, initial_cluster_state="new")

    assert isinstance(await next_step(config, Facts(), pytest.fail), Create)


async def test_with_auto_a_member_that_has_lost_only_its_database_does_not_count_as_empty(config: ServerConfig) -> None:
    members = {"n1": config.listen_peer_urls, "n2": (f"http://127.0.0.1:{free_port()}",)}
    config = replace(config, initial_cluster=members, initial_cluster_state="auto")
    with closing(DataDir.open(config.data_dir, create=Identity(config.cluster_id, config.member_id, "n1"))) as data_dir:
        check, reason = await waiting(config)
        check.cancel()
        await asyncio.wait([check])
        assert reason.startswith("waits for n2")  # So far, this is an interrupted first start.
        data_dir.record_first_term(Term(first_index=1, number=1, mark=7))

    step = await next_step(config, Facts(), pytest.fail)

    assert isinstance(step, Rebuild)
    assert "has lost its database" in str(step.damage)


async def test_a_waiting_node_learns_from_a_running_member_that_it_has_lost_its_data(config: ServerConfig) -> None:
    await create_record(config)
    check, _ = await waiting(config)
    other = rpc_pb2.Member(ID=2, peerURLs=["http://10.0.0.2:2380"])
    table = store_pb2.MemberTable(members=[*config.initial_members(), other])

    await ask_for_roster(
        config.peer_urls[0].removeprefix("http://"), peer_pb2.Roster(cluster_id=config.cluster_id, table=table)
    )

    async with asyncio.timeout(WAIT_S):
        lost = (await check).damage
    assert isinstance(lost, DataLostError)
    assert lost.peer_urls == ["http://10.0.0.2:2380"]


def shown(node: ServerProcess) -> dict[str, Any]:
    """The output of `raftkv tie-breaker show`."""
    command = [sys.executable, "-m", "raftkv", "--endpoints", node.endpoint, "tie-breaker", "show", "-w", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return json.loads(done.stdout or '{"successors": []}')


@pytest.fixture
def servers(tmp_path: Path):
    with servers_in(tmp_path) as started:
        yield started


@pytest.mark.rotated
@pytest.mark.parametrize("is_listed", [False, True], ids=["--voters and --join", "--initial-cluster"])
def test_after_a_power_cut_a_member_without_data_waits_for_the_other_one(
    servers: Servers, tmp_path: Path, is_listed: bool
) -> None:
    """It served an empty store, and the writes that it accepted were lost when the other member returned."""
    (tmp_path / "ties").mkdir()
    ports = {name: servers.ports(2) for name in ("n1", "n2")}
    members = ",".join(f"{name}=http://127.0.0.1:{peer}" for name, (_, peer) in ports.items())
    flags = {"n1": ("--voters", "2"), "n2": ("--join", f"http://127.0.0.1:{ports['n1'][0]}")}

    def start(name: str) -> ServerProcess:
        client, peer = ports[name]
        return servers.run(
            *("--name", name, "--tie-breaker", f"file://{tmp_path}/ties"),
            *(("--initial-cluster", members) if is_listed else flags[name]),
            *("--listen-client-urls", f"http://127.0.0.1:{client}", "--listen-peer-urls", f"http://127.0.0.1:{peer}"),
            *("--data-dir", str(tmp_path / name)),
        )

    running = [start(name) for name in ports]
    with raftkv.connect([one.endpoint for one in running], timeout=WAIT_S) as kv:
        wait_for(lambda: shown(running[0])["successors"] == ["n1", "n2"])
        kv.put("k", "v")
    for one in running:
        one.kill()
    shutil.rmtree(tmp_path / "n1")

    first = start("n1")
    assert ("waits for n2" if is_listed else "its cluster exists already") in first.wait_for("has no data")
    start("n2").ready()

    with raftkv.connect(first.ready().endpoint, timeout=WAIT_S) as kv:
        assert kv.get("k").text == "v"
