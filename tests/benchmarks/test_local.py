"""The benchmarks that use the generator of `raftkv bench`."""

import asyncio
from itertools import product

import pytest
from click.testing import CliRunner

from benchmarks import local
from benchmarks.loads.load import OPERATIONS, Load, load_cluster
from raftkv import connect
from tests.server.process import servers_in

pytestmark = pytest.mark.long


@pytest.mark.before_release
def test_the_local_benchmark_compares_new_clusters_of_both_systems(needs_etcd, tmp_path, monkeypatch):
    monkeypatch.setattr(local, "RESULTS", tmp_path)

    done = CliRunner().invoke(local.main, ["--against", "etcd", "--keys", "10", "--duration", "200ms"])

    assert done.exit_code == 0, done.output
    (report,) = tmp_path.glob("*/report.html")
    assert "etcd 3." in report.read_text()


def test_every_load_counts_one_write_for_each_new_revision(tmp_path):
    with servers_in(tmp_path) as servers, connect(servers.start().ready().endpoint) as kv:
        for client, operation in product(("client", "grpc"), OPERATIONS):
            before = kv.status().revision

            load = Load(callers=4, operation=operation, seconds=0.05, warmup_s=0.05)
            seen = asyncio.run(load_cluster(client, list(kv.endpoints), load))

            assert (seen.writes_in_all, seen.failed_in_all) == (kv.status().revision - before, 0)
