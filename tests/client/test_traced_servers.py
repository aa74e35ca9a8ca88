"""Programs that turn tracing on: FastAPI under `opentelemetry-instrument`, in forked workers of gunicorn.

`node` is the address of a one-node cluster.
"""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support import PROGRAM_S, wait_for

pytestmark = pytest.mark.long

APPLICATION = """
import os

from fastapi import FastAPI
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

import raftkv

lines = ConsoleSpanExporter(out=open("spans", "a", 1), formatter=lambda span: span.to_json(None) + "\\n")
provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(lines, schedule_delay_millis=20, max_export_batch_size=1))
trace.set_tracer_provider(provider)

kv, async_kv = raftkv.connect(), raftkv.aio.connect()
kv.put("traced/started", "before the fork")
app = FastAPI(telemetry={"auto_configure": False, "operation_spans": False})


@app.get("/threads")
def with_threads():
    with kv.lock("traced/lock"):
        kv.increment("traced/visits")
    return os.getpid()


@app.get("/asyncio")
async def with_asyncio():
    async with async_kv.lock("traced/lock"):
        await async_kv.increment("traced/visits")
    return os.getpid()
"""


def test_calls_are_below_the_requests_of_fastapi_in_forked_workers(node, tmp_path):
    (tmp_path / "application.py").write_text(APPLICATION)
    programs = Path(sys.executable).parent
    environment = os.environ | {"RAFTKV_ENDPOINTS": node, "OTEL_PYTHON_RAFTKV_RECORD_KEYS": "true"}

    def spans():
        return [json.loads(line) for line in (tmp_path / "spans").read_text().split("\n")[:-1]]

    with socket.create_server(("127.0.0.1", 0)) as listener:
        options = ["--preload", "-w", "2", "-k", "asgi", "--no-control-socket", "-b", f"fd://{listener.fileno()}"]
        command = [programs / "opentelemetry-instrument", programs / "gunicorn", *options, "application:app"]
        with subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()]) as server:
            try:
                for path in 5 * ["threads", "asyncio"]:
                    with urlopen(f"http://127.0.0.1:{listener.getsockname()[1]}/{path}", timeout=PROGRAM_S) as answer:
                        assert json.load(answer) != server.pid
                wait_for(lambda: len(spans()) >= 41, "the spans")
            finally:
                server.terminate()

    found = sorted(spans(), key=lambda span: span["start_time"])
    requests = [span["context"]["span_id"] for span in found if span["kind"] == "SpanKind.SERVER"]
    below = [[span["name"] for span in found if span["parent_id"] == request] for request in requests]
    assert below == 10 * [["lock.acquire", "increment", "lock.release"]]
    assert [span["attributes"]["raftkv.key"] for span in found if span["name"] == "put"] == ["traced/started"]


def run(program):
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=PROGRAM_S)


def test_a_client_without_tracing_imports_nothing_for_it(node):
    done = run(f"import sys, raftkv\nwith raftkv.connect({node!r}) as kv: kv.get('k')\nprint(*sys.modules)")

    assert "raftkv.client" in done.stdout.split()
    assert [name for name in done.stdout.split() if "opentelemetry" in name or "otel" in name] == []


def test_tracing_without_its_package_says_what_to_install():
    done = run("import sys; sys.modules['opentelemetry'] = None; import raftkv.otel")

    assert "raftkv.otel needs OpenTelemetry: pip install" in done.stderr.splitlines()[-1]
    assert "opentelemetry-api" in done.stderr.splitlines()[-1]
