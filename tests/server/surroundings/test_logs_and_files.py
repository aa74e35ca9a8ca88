"""A member serves, reports and stops while its logs block and its certificate files hang.

`hanging` replaces files by named pipes, which block every `open`.
"""

import subprocess
import sys
from urllib.request import ProxyHandler, build_opener

import pytest

import raftkv
from raftkv.net.caller import Caller, Timeouts
from raftkv.net.client_tls import ClientTls
from raftkv.pb import paths
from tests.certificate_files import Authority
from tests.hanging import full_pipe, hanging
from tests.support import wait_for

pytestmark = pytest.mark.long

LONG_TIMEOUTS = Timeouts(call_s=30, dial_s=30)


def metric(port, name):
    with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/metrics") as response:
        return next(float(line.split()[1]) for line in response if line.startswith(name.encode()))


def test_a_member_with_broken_logs_serves_reports_them_and_stops(servers):
    client, peer = servers.ports(2)
    urls = [f"--listen-client-urls=http://127.0.0.1:{client}", f"--listen-peer-urls=http://127.0.0.1:{peer}"]
    logs = ["--log-outputs=stderr,/dev/full,working.log", "--audit-log=stderr"]
    with (
        full_pipe() as (_, writer),
        subprocess.Popen(
            [sys.executable, "-m", "raftkv", "serve", *urls, *logs], cwd=servers.directory, stderr=writer
        ) as process,
        Caller([f"127.0.0.1:{client}"], LONG_TIMEOUTS) as caller,
    ):
        try:
            caller.call(paths.PUT, key=b"key")
            wait_for(lambda: metric(client, "raftkv_logs_failing") == 3)

            troubles = {log.name: log.trouble for log in caller.call(paths.NODE_REPORT).surroundings.logs}
            assert (troubles["stderr"], troubles["/dev/full"]) == ("it blocks", "no space left on device")
            assert metric(client, "raftkv_log_lines_dropped_total") > 0
            process.terminate()
            assert process.wait(30) == 0
        finally:
            process.kill()
    assert (servers.directory / "working.log").read_text().endswith("stopped\n")


async def test_member_and_clients_make_new_connections_while_all_certificate_files_hang(servers, tmp_path):
    ca = Authority(tmp_path / "ca")
    own, (cert, key) = ca.issue("n1", hosts=["127.0.0.1"]), ca.issue("alice")
    client, metrics = servers.ports(2)
    url, files = f"https://127.0.0.1:{client}", {"ca_cert": ca.file, "cert": cert, "key": key}
    flags = f"--cert-file={own[0]}", f"--key-file={own[1]}", f"--trusted-ca-file={ca.file}"
    node = servers.start(
        "--listen-client-urls", url, f"--listen-metrics-urls=http://127.0.0.1:{metrics}", *flags
    ).ready()

    with Caller([url], LONG_TIMEOUTS, tls=ClientTls(**files)) as caller, hanging(*own, *files.values()):
        async with raftkv.aio.connect(url, timeout=30, **files) as kv:
            assert await kv.put("key", "value")
        wait_for(lambda: metric(metrics, "raftkv_silent_files") == 3)

        assert str(ca.file) in caller.call(paths.NODE_REPORT).surroundings.silent_files
        assert node.stop() == 0
