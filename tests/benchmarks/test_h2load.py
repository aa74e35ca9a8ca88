"""The benchmarks' use of h2load, the HTTP/2 load generator of nghttp2: its input, and the parsing of its output."""

from __future__ import annotations

import pytest

from benchmarks.loads import h2load
from raftkv.pb import rpc_pb2

ENDING = """
finished in 3.00s, 2574.50 req/s, 205.03KB/s
requests: 5152 total, 5151 started, 5150 done, 5149 succeeded, 2 failed, 1 errored, 0 timeout
status codes: 5149 2xx, 0 3xx, 0 4xx, 1 5xx
"""


def test_request_counts_are_read_from_h2loads_summary() -> None:
    assert h2load.parse_summary(ENDING) == h2load.Counts(succeeded=5149, failed=2)


def test_h2load_output_without_counts_is_shown_in_the_error() -> None:
    with pytest.raises(h2load.H2loadError, match="-D: value error"):
        h2load.parse_summary("-D: value error 0.5\n")


def test_latencies_in_h2loads_log_exclude_failed_requests() -> None:
    log = ["1795647185514244\t200\t3084", "1795647185514245\t503\t3153", "1795647185514300\t-1\t1"]

    assert h2load.parse_log(log) == [(1795647185.514244, 0.003084)]


def test_h2load_requests_have_a_grpc_frame() -> None:
    method, message = h2load.request_of("put")
    body = h2load.framed(message)

    assert method == "/etcdserverpb.KV/Put"
    assert body[:5] == b"\0" + len(message).to_bytes(4, "big")
    put = rpc_pb2.PutRequest.FromString(body[5:])
    assert (len(put.key), len(put.value)) == (16, 256)


@pytest.mark.long
@pytest.mark.parametrize(("connections", "shares"), [(1, [1, 0, 0]), (64, [22, 21, 21]), (3, [1, 1, 1])])
def test_h2load_connections_are_distributed_over_endpoints(connections: int, shares: list[int]) -> None:
    assert h2load.shares_of(connections, 3) == shares
