"""A burst of costly writes at real servers, in virtual time.

`tests.sim.renewals` describes this tier of the simulator (`tests.sim`).
"""

import asyncio
from functools import partial

import pytest

from raftkv.node.requests import cost_scheduler
from raftkv.pb import paths, store_pb2
from raftkv.state.auth import ANONYMOUS
from tests.sim.minority.test_scripts import play

pytestmark = pytest.mark.long

STEPS, STEP_S, BURST = 10, 0.02, 15
PUT = store_pb2.BatchRequest(commands=[{"put": {"key": b"other"}}]).SerializeToString()
PREFIX = {"key": b"s/", "range_end": b"s0"}


@pytest.mark.parametrize("members", [1, 3], ids=["through one member", "through all"])
def test_a_put_and_a_get_wait_for_one_costly_write_of_each_member(members, monkeypatch):
    for name in ("TURN_COST", "ALONE_COST", "CHEAP_COST"):
        monkeypatch.setattr(cost_scheduler, name, 50)
    steps = [{"request_put": {"key": b"%d" % one, "prev_kv": True}} for one in range(STEPS)]

    async def script(network, clients, leader, follower):
        await clients.ask(leader, paths.TXN, success=[{"request_put": {"key": b"s/%d" % one}} for one in range(60)])
        for hardware in network.hardware.values():
            hardware.job_s = STEP_S
        hosts = clients._cluster.hosts[:members]
        burst = [
            clients.spawn(clients.ask(hosts[one % members], paths.TXN, compare=[PREFIX], failure=steps))
            for one in range(BURST)
        ]
        await asyncio.sleep(0.2)

        node = hosts[0].node  # All simulated clients have one address, so the other client is given a name here.
        for request in (partial(node.submit, PUT, 1, caller=ANONYMOUS, connection="other"), partial(node.read, id)):
            began = network.time()
            await request(timeout_s=5)
            assert network.time() - began < (members + 1) * (STEPS + 4) * STEP_S

        assert not all(task.done() for task in burst)
        assert len({response.header.revision for response in await asyncio.gather(*burst)}) == BURST

    play(script)
