"""A running node names the slow writes."""

import urllib.request

import pytest

import raftkv

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("flag", "count"),
    [
        ("--warning-apply-duration=10ms", 1),
        ("--experimental-warning-apply-duration=10ms", 1),
        ("--warning-apply-duration=1h", 0),
    ],
)
def test_a_write_that_takes_longer_to_apply_than_the_flag_is_logged_and_counted(servers, flag, count):
    node = servers.start(flag).ready()
    with raftkv.connect(node.endpoint, timeout=30) as kv:
        kv.put_many({f"s/{number}": "secret" for number in range(20_000)})
        kv.txn().then(kv.op.put("k", "secret"), kv.op.range(prefix="s/", limit=1, sort="value")).commit()
    with urllib.request.urlopen(f"http://{node.endpoint}/metrics", timeout=30) as response:
        metrics = response.read().decode()

    assert ('raftkv_slow_writes_total{cause="request"} 0.0' not in metrics) == bool(count)
    assert node.stop() == 0
    assert sum("slow write: txn on ['s/', 's0') took" in line for line in node.lines) == count
    assert not any("secret" in line for line in node.lines)
