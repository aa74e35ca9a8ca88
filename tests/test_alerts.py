"""Prometheus runs the shipped rules beside a real cluster, and each real failure fires the alert that names it."""

import json
import re
import signal
import subprocess
import threading
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

import yaml

import raftkv
from raftkv.durations import parse_time
from raftkv.server.lineage_guard import ANNOUNCE_S
from tests.history.hosts import Hosts
from tests.needs import needs
from tests.server.gateway.http import Http
from tests.server.process import servers_in
from tests.server.services.test_maintenance import falsify_last_write
from tests.support import WAIT_S, wait_for

RULES = Path(__file__).parents[1] / "raftkv/install/monitoring/rules.yml"
FLAGS = ("--metrics-names", "--quota-backend-bytes", "2MB", "--limit-history=false", "--corrupt-check-time", "2s")
SPEED_UP = 600
SHORTEST_S = 6
"""Ranges and ages are no shorter, so that a range has several samples, and a busy host does not look like a failure."""
OF_THE_HOST = {
    "etcdGRPCRequestsSlow",
    "etcdHighCommitDurations",
    "etcdHighFsyncDurations",
    "etcdMemberCommunicationSlow",
    "raftkvClocksApart",
    "raftkvDiskAlmostFull",
    "raftkvFailoverTooSlow",
}
"""These alerts are right to fire on a host that is overloaded or has a full disk."""


def shortened(rule):
    """Divide the durations of a rule, and its limits of minutes or an hour, by `SPEED_UP`."""

    def scaled(seconds):
        return max(SHORTEST_S, round(seconds / SPEED_UP))

    expr = re.sub(r"\[(\w+)\]", lambda found: f"[{scaled(parse_time(found[1]))}s]", rule["expr"])
    expr = re.sub(r"\b(300|600|3600)\b", lambda found: str(scaled(int(found[1]))), expr)
    pending_s = max(2, round(parse_time(rule["for"]) / SPEED_UP)) if "for" in rule else 0
    return rule | {"expr": expr, "for": f"{pending_s}s"}


class Prometheus:
    def __init__(self, directory, port, targets):
        rules = yaml.safe_load(RULES.read_text())
        for group in rules["groups"]:
            group["rules"] = list(map(shortened, group["rules"]))
        (directory / "rules.yml").write_text(yaml.safe_dump(rules))
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yml"],
            "scrape_configs": [{"job_name": "raftkv", "static_configs": [{"targets": targets}]}],
        }
        (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", "--log.level=warn"]
        self._process = subprocess.Popen(
            ["prometheus", f"--web.listen-address=127.0.0.1:{port}", *flags], cwd=directory
        )
        self._http = Http(f"http://127.0.0.1:{port}")

    def close(self):
        self._process.kill()
        self._process.wait()

    def _get(self, path):
        """Return None while Prometheus starts."""
        assert self._process.poll() is None
        time.sleep(0.2)  # Leave the processor to the cluster.
        with suppress(ConnectionRefusedError):
            answer = self._http.get(f"/api/v1/{path}")
            if answer.status != 503:
                return answer.json["data"]
        return None

    def query(self, expr):
        data = self._get(f"query?query={quote(expr)}")
        return [] if data is None else data["result"]

    def firing(self):
        return [alert for alert in self._get("alerts")["alerts"] if alert["state"] == "firing"]

    def wait_for_alert(self, name, **labels):
        wanted = (labels | {"alertname": name}).items()

        def fires():
            alerts = self.firing()
            assert "error expanding template" not in json.dumps(alerts)
            return any(wanted <= alert["labels"].items() for alert in alerts)

        wait_for(fires, f"the alert {name}")


@contextmanager
def repeating(action):
    """Call `action` five times a second, on another thread."""
    stop = threading.Event()

    def repeat():
        while not stop.wait(0.2):
            action()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def check_a_working_queue_fires_no_alert(prometheus, kv, hosts):
    queue = kv.queue("mails")

    def alerts():
        return {alert["labels"]["alertname"] for alert in prometheus.firing()} - OF_THE_HOST

    def do_a_job():
        queue.put("hello")
        queue.get(timeout=WAIT_S).done()

    with repeating(do_a_job):
        series = 'count_over_time(raftkv_queue_jobs{queue="mails",state="waiting"}[5m])'
        wait_for(lambda: len(prometheus.query(f"{series} >= {SHORTEST_S + 3}")) == 3, "scrapes of all members")

        if found := alerts():  # They are right only while the host's disk stalls, and must end afterwards.
            assert any("the disk has not responded" in line for n in hosts.nodes.values() for line in n.lines), found
            wait_for(lambda: not alerts(), f"the end of {found}")


def check_a_hung_worker(prometheus, kv):
    queue = kv.queue("mails")
    queue.put_many(["hello"] * 50)
    job = queue.get(timeout=WAIT_S)

    prometheus.wait_for_alert("raftkvWorkerHung", queue="mails")
    prometheus.wait_for_alert("raftkvQueueStalled", queue="mails")
    job.done()


def split_the_cluster(hosts):
    """n1 is recovered from an older volume and gets n4 as its peer, while n2 and n3 go on."""
    older = hosts.copy(1)
    hosts.put(1, "owner", "old")
    time.sleep(3 * ANNOUNCE_S)  # Nothing shows when n1 has reported its commit index.
    for number in (2, 3):
        hosts.nodes[number].process.send_signal(signal.SIGSTOP)
    hosts.crash(1)
    hosts.replace_disk(1, older)
    hosts.up(1, "--force-new-cluster", *FLAGS)
    hosts.put(1, "owner", "new")
    hosts.up(4, "--join", hosts.client_urls[1], *FLAGS)
    with raftkv.connect(hosts.client_urls[1], timeout=WAIT_S) as kv:
        wait_for(lambda: not any(member.is_learner for member in kv.members()), "a second voter")
    for number in (2, 3):
        hosts.nodes[number].process.send_signal(signal.SIGCONT)


def check_a_full_store(prometheus, kv):
    def put():
        with suppress(raftkv.ResourceExhausted):
            kv.put("large", bytes(500_000))

    with repeating(put):
        prometheus.wait_for_alert("raftkvAlarmNoSpace")
        prometheus.wait_for_alert("etcdHighNumberOfFailedGRPCRequests", grpc_method="Put", severity="critical")


@needs("prometheus")
def test_real_failures_fire_their_alerts_and_a_healthy_cluster_fires_none(tmp_path):
    """One test, because a cluster and Prometheus take long to start."""
    with servers_in(tmp_path) as servers:
        hosts = Hosts(servers)
        hosts.up((1, 2, 3), *hosts.three, *FLAGS)
        targets = {number: hosts.client_urls[number].removeprefix("http://") for number in (1, 2, 3)}
        with closing(Prometheus(tmp_path, *servers.ports(1), list(targets.values()))) as prometheus:
            with raftkv.connect(list(targets.values()), timeout=WAIT_S) as kv:
                check_a_working_queue_fires_no_alert(prometheus, kv, hosts)
                check_a_hung_worker(prometheus, kv)

            split_the_cluster(hosts)
            for number in (1, 2):
                prometheus.wait_for_alert("raftkvSplitBrain", instance=targets[number])
            hosts.crash(2, 3)

            with raftkv.connect(targets[1], timeout=WAIT_S) as kv:
                check_a_full_store(prometheus, kv)

            assert hosts.get(4, "large")
            hosts.stop(4)
            prometheus.wait_for_alert("raftkvMemberNotServing", instance=targets[1])

            falsify_last_write(hosts.disk(4) / "state", b"large", b"wrong")
            hosts.start(4, *FLAGS)
            prometheus.wait_for_alert("raftkvAlarmCorrupt")
