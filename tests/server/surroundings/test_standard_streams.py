"""A node ends properly, and says why, if its output does not go to stderr."""

import subprocess
import sys

import pytest

from tests.server.process import READY_LOG_LINE, servers_in
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, pytest.mark.real_starts]


@pytest.mark.parametrize("outputs", ["node.log", "stderr,node.log"])
def test_the_error_that_ends_a_node_is_once_in_its_log_file_and_once_on_stderr(tmp_path, outputs):
    with servers_in(tmp_path) as servers:
        node = servers.start("--log-outputs", outputs, "--listen-metrics-urls", "http://192.0.2.1:2381")

        error = node.refusal()

    assert sum(error in line for line in node.lines) == 1
    assert (tmp_path / "node.log").read_text().splitlines()[-1].endswith(f"CRITICAL default {error}")


@pytest.mark.parametrize("closing", [">&- 2>&-", "<&- >&- 2>&-"])
def test_a_node_without_standard_streams_stops_with_exit_code_0(tmp_path, closing):
    log = tmp_path / "node.log"
    urls = ["--listen-client-urls=http://127.0.0.1:0", "--listen-peer-urls=http://127.0.0.1:0"]
    command = [sys.executable, "-m", "raftkv", "serve", f"--data-dir={tmp_path}/data", f"--log-outputs={log}", *urls]

    with subprocess.Popen(["sh", "-c", f'exec "$@" {closing}', "sh", *command]) as node:
        try:
            wait_for(lambda: log.exists() and READY_LOG_LINE in log.read_text(), "the start", timeout_s=WAIT_S)
        finally:
            node.terminate()

    assert node.returncode == 0
