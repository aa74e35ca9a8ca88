"""The comparison of raftkv's HTTP/2 server with grpcio's."""

import json
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.before_release
def test_the_http2_benchmark_measures_every_server():
    command = [sys.executable, "-m", "benchmarks.http2", "--rounds", "1", "--calls", "100", "--json"]

    ended = subprocess.run(command, cwd=Path(__file__).parents[2], stdout=subprocess.PIPE, check=True)

    rows = json.loads(ended.stdout)["rows"]
    assert [row["server"] for row in rows] == 2 * ["raftkv", "grpc.aio", "grpc threads"]
    assert all(row["per_s"] > 0 and row["cpu_us"] > 0 for row in rows)
