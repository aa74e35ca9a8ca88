"""The Drill service of a real node: disabled by default, limited in time, one fault at a time.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

from __future__ import annotations

import pytest

from raftkv.pb.drill_pb2 import BreakRequest, Fault, HealRequest
from tests.server.grpc_api import Api, Failed
from tests.server.process import Servers
from tests.server.services.test_flight import events, record
from tests.support import wait_for

pytestmark = pytest.mark.long

DRILL = "raftkv.drill.Drill"


def test_drill_requests_are_refused_unless_drills_are_enabled(servers: Servers) -> None:
    serving = servers.start().ready()
    api = Api(serving.endpoint)

    refused = api.call(DRILL, "Break", BreakRequest(fault=Fault.CRASH, duration_ms=1000))

    assert isinstance(refused, Failed)
    assert refused.code == "UNIMPLEMENTED"
    assert isinstance(api.put(b"a", b"b").header.revision, int)
    api.close()


@pytest.mark.parametrize(
    ("request_", "says"),
    [
        (BreakRequest(fault=Fault.CUT), "1 to 60000 ms, not 0"),
        (BreakRequest(fault=Fault.CUT, duration_ms=60_001), "1 to 60000 ms, not 60001"),
        (BreakRequest(fault=99, duration_ms=1), "unknown fault 99"),
    ],
    ids=["no duration", "too long", "unknown"],
)
def test_an_invalid_drill_request_injects_no_fault(servers: Servers, request_: BreakRequest, says: str) -> None:
    serving = servers.start("--enable-drills").ready()
    api = Api(serving.endpoint)

    refused = api.call(DRILL, "Break", request_)

    assert isinstance(refused, Failed)
    assert says in refused.text
    assert api.call(DRILL, "Heal", HealRequest()).healed == Fault.NONE
    api.close()


def test_a_node_has_one_injected_fault_at_a_time_until_it_is_healed(servers: Servers) -> None:
    serving = servers.start("--enable-drills").ready()
    api = Api(serving.endpoint)
    api.put(b"a", b"1")
    api.call(DRILL, "Break", BreakRequest(fault=Fault.DISK_STALL, duration_ms=60_000))

    second = api.call(DRILL, "Break", BreakRequest(fault=Fault.CUT, duration_ms=1000))
    stalled = api.put(b"a", b"2", timeout_s=0.5)
    healed = api.call(DRILL, "Heal", HealRequest())

    assert isinstance(second, Failed)
    assert "DISK_STALL is active" in second.text
    assert isinstance(stalled, Failed)
    assert healed.healed == Fault.DISK_STALL
    assert not isinstance(api.put(b"a", b"3"), Failed)
    api.close()


def test_an_injected_hang_ends_by_itself(servers: Servers) -> None:
    serving = servers.start("--enable-drills").ready()
    api = Api(serving.endpoint)

    def longest_hang_ms() -> int:
        """Measured by the node itself, because a request during the hang may arrive too late."""
        return max(
            (event["lag_ms"] for event in events(list(record(api).lines)) if event["kind"] == "held-up"), default=0
        )

    api.call(DRILL, "Break", BreakRequest(fault=Fault.HANG, duration_ms=1500))

    wait_for(lambda: longest_hang_ms() >= 1400)

    assert not isinstance(api.put(b"a", b"1"), Failed)
    api.close()


def test_the_crash_drill_kills_the_process(servers: Servers) -> None:
    serving = servers.start("--enable-drills").ready()
    api = Api(serving.endpoint)

    api.call(DRILL, "Break", BreakRequest(fault=Fault.CRASH, duration_ms=1000))

    assert serving.exit_code() == -9
    api.close()


def test_the_only_member_does_not_lose_its_data_in_a_drill(servers: Servers) -> None:
    serving = servers.start("--enable-drills").ready()
    api = Api(serving.endpoint)

    refused = api.call(DRILL, "Break", BreakRequest(fault=Fault.LOSE_DISK, duration_ms=1000))

    assert isinstance(refused, Failed)
    assert refused.code == "FAILED_PRECONDITION"
    assert isinstance(api.put(b"a", b"b").header.revision, int)
    api.close()
