"""The limits of the watchdogs. `tests/failover/test_sick_leader.py` shows how an unhealthy leader is replaced.

A watchdog is a check by which a member detects its own stalled disk, apply thread or event loop. A drill (`raftkv
drill`) injects faults into a running cluster.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from raftkv.pb.drill_pb2 import BreakRequest, Fault, HealRequest
from tests.server.flags.altered_serve import COMMAND, HANGING_KEY
from tests.server.flags.nodes import WATCHDOGS_OFF, leads, report_of, start_member
from tests.server.grpc_api import Api
from tests.server.process import WAIT_S, Servers
from tests.support import wait_for

pytestmark = pytest.mark.long

DRILL = "raftkv.drill.Drill"
DEFAULT_RECOVERY_S = 10.0


@pytest.fixture
def start() -> Iterator[Callable[..., Api]]:
    """Starts a node with these flags, whose other watchdogs are off."""
    with ExitStack() as stack:

        def start(*flags: str) -> Api:
            flags = ("--enable-drills", *WATCHDOGS_OFF, *flags)
            cluster = stack.enter_context(LocalCluster.temporary(nodes=1, proxy=False, command=COMMAND, flags=flags))
            cluster.up()
            stack.callback(cluster.kill, "n1")  # It might hang.
            return stack.enter_context(closing(Api(cluster.endpoint("n1"))))

        yield start


def first_reason(api: Api) -> str:
    """Wait until the node is unhealthy, and return why."""
    reasons: list[str] = []
    wait_for(lambda: reasons.extend(report_of(api.endpoint).reasons) or reasons, "unhealthy node")
    return reasons[0]


def seconds_in(reason: str, beginning: str) -> float:
    found = re.fullmatch(rf"{beginning} ([\d.]+) s", reason)
    assert found, reason
    return float(found[1])


def test_a_node_is_unhealthy_after_a_write_took_the_time_of_its_flag_and_until_the_recovery_has_passed(start) -> None:
    api = start("--watchdog-fsync", "1000", "--watchdog-recovery", "500")

    api.call(DRILL, "Break", BreakRequest(fault=Fault.DISK_STALL, duration_ms=60_000))
    written = api.begin("etcdserverpb.KV", "Put", rpc_pb2.PutRequest(key=b"k"), timeout_s=WAIT_S)

    assert seconds_in(first_reason(api), "the disk has not responded for") >= 1.0
    api.call(DRILL, "Heal", HealRequest())
    written()
    wait_for(lambda: report_of(api.endpoint).severity == "well", "recovery", timeout_s=0.9 * DEFAULT_RECOVERY_S)


def test_a_node_is_unhealthy_after_it_applied_nothing_for_the_time_of_its_flag(start) -> None:
    api = start("--watchdog-apply", "1500")

    work_for_the_thread = rpc_pb2.DeleteRangeRequest(key=HANGING_KEY, range_end=b"z", prev_kv=True)
    _waiting = api.begin("etcdserverpb.KV", "DeleteRange", work_for_the_thread, timeout_s=WAIT_S)

    assert seconds_in(first_reason(api), "nothing was applied for") >= 1.5


def test_a_node_is_unhealthy_after_its_loop_was_blocked_for_the_time_of_its_flag(start) -> None:
    api = start("--watchdog-loop", "30")

    def is_slow_after_a_hang() -> bool:
        api.call(DRILL, "Break", BreakRequest(fault=Fault.HANG, duration_ms=100))  # The default limit is 250 ms.
        return report_of(api.endpoint).severity == "slow"

    wait_for(is_slow_after_a_hang, "slow node")


def test_a_leader_with_less_free_space_than_its_flag_transfers_its_leadership(servers: Servers) -> None:
    first = start_member(servers, "n1", "--watchdog-disk-free", str(2**50)).ready()

    second = start_member(servers, "n2", "--join", first.endpoint).ready()

    wait_for(lambda: leads(second.endpoint), "transfer of the leadership")
    assert report_of(first.endpoint).severity == "full"
