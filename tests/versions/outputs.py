"""The outputs that scripts and dashboards read: exit codes, the fields of JSON, and metrics with their labels.

Most fields and labels appear only if there is something to show, so `outputs_of` uses a real cluster for a while.
"""

from __future__ import annotations

import json
import shlex
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any, Final

from prometheus_client.parser import text_string_to_metric_families

from raftkv.lab.cluster import LocalCluster
from tests.versions.clusters import DEADLINE_S, endpoints_of, wait_for_cluster_version
from tests.versions.promise import Interface, json_parts
from tests.versions.releases import Version, wait_until_ready

PATIENCE_S: Final = 40.0
"""Time to wait for an expected result. Afterwards, the comparison reports the result that there is."""
PAUSE_S: Final = 0.2
REPORTED: Final = "has a value"
LATE_METRICS: Final = (
    "etcd_network_peer_round_trip_time_seconds",
    "raftkv_backup_stored_timestamp_seconds",
    "raftkv_certificate_end_timestamp_seconds",
    "raftkv_queue_jobs",
    "raftkv_schedule_overdue_seconds",
    "raftkv_spares",
    "raftkv_tie_breaker_term",
)
"""These get their first values from work in the background, or only at the leader."""
FIXED_LABELS: Final = {"action", "alarm", "cause", "grpc_type", "kind", "state", "use"}
"""Queries select by the values of these labels."""


class Observer:
    """Uses a cluster, and collects what it shows.

    Attributes:
        found: the parts that were seen so far.
        cluster: the cluster that commands and requests go to.
        surprises: the commands that have ended with another exit code than the scenario expects, with their errors.
    """

    def __init__(self, cluster: LocalCluster, commands: subprocess.Popen[str], directory: Path) -> None:
        self.found: Interface = {}
        self.surprises: list[str] = []
        self.cluster = cluster
        self._commands = commands
        self._directory = directory

    def run(self, line: str, code: int = 0, *, stdin: str = "", repeat: bool = False, **values: object) -> list[Any]:
        """Run a command, and return the JSON that it prints. With `repeat`, wait until it exits with `code`.

        `values` replace the `{names}` in the line, for arguments that differ between runs.
        """
        arguments = shlex.split(line.format(**values))
        end = time.monotonic() + PATIENCE_S
        while (done := self._ask(arguments, stdin))["code"] != code and repeat and time.monotonic() < end:
            time.sleep(PAUSE_S)
        if done["code"] != code:
            self.surprises.append(f"raftkv {line}: exit code {done['code']}: {done['errors']}")
        documents = documents_in(done["output"])
        self._add({f"raftkv {line}": [f"exits with {done['code']}", *(["prints JSON"] if documents else [])]})
        self._add(json_parts(f"raftkv {line}", documents))
        return documents

    def _ask(self, arguments: list[str], stdin: str) -> dict[str, Any]:
        running = [self.cluster.endpoint(name) for name in self.cluster.names if self._is_running(name)]
        environment = {"RAFTKV_ENDPOINTS": ",".join(running), "RAFTKV_COMMAND_TIMEOUT": f"{PATIENCE_S}s"}
        if self.cluster.certificates is not None:
            environment["RAFTKV_SECRET_FILE"] = str(self.cluster.certificates.secret)
        request = {
            "arguments": arguments,
            "stdin": stdin,
            "environment": environment,
            "directory": str(self._directory),
        }
        self._commands.stdin.write(json.dumps(request) + "\n")
        self._commands.stdin.flush()
        return json.loads(self._commands.stdout.readline())

    def _is_running(self, name: str) -> bool:
        return self.cluster.process_state(name) == "running"

    def get_json(self, path: str) -> None:
        documents = documents_in(self._get(self.cluster.names[0], path))
        self._add({f"GET {path}": ["returns JSON"] if documents else []} | json_parts(f"GET {path}", documents))

    def read_audit_logs(self) -> None:
        lines = [line for name in self.cluster.names for line in self.cluster.log_path(name).read_text().splitlines()]
        documents = [json.loads(line) for line in lines if line.startswith("{") and line.endswith("}")]
        self._add({"the audit log": ["has JSON"] if documents else []} | json_parts("the audit log", documents))

    def scrape(self) -> None:
        end = time.monotonic() + PATIENCE_S
        while True:
            for name in self.cluster.names:
                self._add(metric_parts(self._get(name, "/metrics")))
            if all(REPORTED in self.found.get(name, ()) for name in LATE_METRICS) or time.monotonic() > end:
                return
            time.sleep(PAUSE_S)

    def _get(self, name: str, path: str) -> str:
        address, files = self.cluster.endpoint(name).removeprefix("https://"), self.cluster.certificates
        if files is None:
            connection = HTTPConnection(address, timeout=DEADLINE_S)
        else:
            context = ssl.create_default_context(cafile=files.ca)
            context.load_cert_chain(*files.client)
            connection = HTTPSConnection(address, timeout=DEADLINE_S, context=context)
        with closing(connection):
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def _add(self, parts: Interface) -> None:
        for name, facts in parts.items():
            self.found[name] = sorted({*self.found.get(name, ()), *facts})


def documents_in(output: str) -> list[Any]:
    """Parse one JSON document, or one per line. Other output has none."""
    for texts in ([output], output.splitlines()):
        try:
            return [json.loads(text) for text in texts]
        except json.JSONDecodeError:
            continue
    return []


def metric_parts(text: str) -> Interface:
    parts = {}
    for family in text_string_to_metric_families(text):
        labels = {label for sample in family.samples for label in sample.labels.items()}
        name = f"{family.name}_total" if family.type == "counter" else family.name  # The parser has removed the suffix.
        parts[name] = [
            f"has the type {family.type}",
            *([REPORTED] if family.samples else []),
            *{f"has the label {label}" for label, _ in labels},
            *(f'has {label}="{value}"' for label, value in labels if label in FIXED_LABELS),
        ]
    return parts


def outputs_of(version: Version, directory: Path) -> Observer:
    """Run the whole scenario with the nodes and commands of a version."""
    pair = directory / "certs/n1/node"  # Only the metric of its expiry needs it.
    flags = ["--metrics-names", "--audit-log", "stderr", "--listen-metrics-urls", "https://127.0.0.1:0"]
    flags += ["--cert-file", f"{pair}.pem", "--key-file", f"{pair}.key"]
    with ExitStack() as stack:
        commands = stack.enter_context(version.run("run_commands.py"))
        cluster = LocalCluster.create(
            directory / "cluster", zones="abc", proxy=False, command=version.serve, flags=flags, with_reaper=True
        )
        observer = Observer(stack.enter_context(cluster), commands, directory)
        observer.run("cert create n1=localhost")
        cluster.up()
        wait_for_cluster_version(cluster.endpoints.values(), version.cluster_version)
        with backing_up(version, cluster, directory):
            with version.run("use_everything.py", endpoints_of(cluster)) as application:
                wait_until_ready(application)
                _use_keys(observer)
                _make_mistakes(observer)
                _inspect_application(observer)
                _inspect_cluster(observer, directory)
            _load_and_drill(observer)
            _use_backups(observer)
        _lose_the_leader(observer, cluster)
        _use_a_client_certificate(observer, version, directory)
        _use_logins(observer, version, directory)
    return observer


@contextmanager
def backing_up(version: Version, cluster: LocalCluster, directory: Path) -> Iterator[None]:
    command = [*version.raftkv, "--endpoints", endpoints_of(cluster), "backup", "run", "archive", "--work-dir", "work"]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            yield
        finally:
            process.kill()


def _use_keys(observer: Observer) -> None:
    run = observer.run
    run("put a 1 -w json")
    run("put a 2 --prev-kv -w json")
    run("get a -w json")
    run("ls -w json")
    (deleted,) = run("del a --prev-kv -w json")
    run("history a -w json")
    run("history --prefix a -w json")
    run("revert --prefix a {revision} --yes -w json", revision=deleted["header"]["revision"] - 1)
    run("txn -w json", stdin="\nput b 1\nget b\ndel a\n\n\n")
    run("export -w json")
    run("import - -w json", stdin='{"key": "c", "value": "1"}\n')
    run("import - --dry-run -w json", stdin='{"key": "c", "value": "2"}\n')
    run("lease grant 600 -w json")
    run("lease list -w json")


def _make_mistakes(observer: Observer) -> None:
    run = observer.run
    run("get missing")
    run("lease revoke 1", 1)
    run("get a --limit many", 2)
    run("txn", 3, stdin="nonsense\n\n\n")
    run("get a -w table", 4)
    run("get", 128)
    run("lock free -- sh -c 'exit 7'", 7)
    run("doctor --may-stop nobody", 2)


def _inspect_application(observer: Observer) -> None:
    run = observer.run
    run("locks list -w json")
    run("locks release lock -w json")
    run("queue count -w json")
    run("queue count mails -w json")
    run("queue list mails -w json")
    run("queue show mails failed -w json")
    run("queue retry mails failed -w json")
    run("queue delete mails also-failed -w json")
    run("queue schedules -w json")


def _inspect_cluster(observer: Observer, directory: Path) -> None:
    run = observer.run
    for command in (
        "endpoint status",
        "endpoint health",
        "endpoint hashkv",
        "member list",
        "auth status",
        "alarm list",
    ):
        run(f"{command} -w json", repeat=True)
    run("cluster status --dir cluster --json")
    run("cluster-size 3 -w json")
    (directory / "tie-breaker").mkdir()
    run("tie-breaker set {url} -w json", url=(directory / "tie-breaker").as_uri())
    run("tie-breaker show -w json", repeat=True)
    run("doctor --may-stop n1 --json", repeat=True)
    observer.scrape()
    observer.get_json("/version")
    observer.get_json("/health")
    observer.read_audit_logs()
    run("tie-breaker remove -w json")


def _load_and_drill(observer: Observer) -> None:
    observer.run("bench --workload put --duration 1s --keys 10 --callers 2 --processes 1 --yes -w json", repeat=True)
    observer.run("drill --local cluster --fault transfer --load idle --max-outage 30s --json", repeat=True)


def _use_backups(observer: Observer) -> None:
    run = observer.run
    run("snapshot save snapshot.db")
    run("snapshot status snapshot.db -w json")
    run("backup status archive -w json", repeat=True)
    run("backup verify archive -w json", repeat=True)
    run("backup restore archive --data-dir restored -w json")
    run("data status --data-dir restored -w json")
    run("data set-aside --data-dir restored")
    run("data status --data-dir restored -w json")


def _lose_the_leader(observer: Observer, cluster: LocalCluster) -> None:
    run = observer.run
    (status,) = run("backup status archive -w json")
    run("put unsaved 1")
    run("del b")  # A lost deletion has other fields. An expiring lease would show them only in some runs.
    leader = cluster.wait_for_leader()
    cluster.kill(leader)
    cluster.wait_for_leader(other_than=leader)
    run("doctor --json", 2)
    run("doctor --may-stop {name} --json", 1, name=next(name for name in cluster.names if name != leader))
    run("why --all --json")
    lost = "backup lost archive {data} --after-revision {revision} -w json"
    run(lost, data=cluster.data_path(leader), revision=status["stored_revision"])


def _use_a_client_certificate(observer: Observer, version: Version, directory: Path) -> None:
    with LocalCluster.temporary(nodes=1, proxy=False, tls=True, command=version.serve, parent=directory) as cluster:
        cluster.up()
        observer.cluster = cluster
        observer.scrape()


def _use_logins(observer: Observer, version: Version, directory: Path) -> None:
    run = observer.run
    with LocalCluster.temporary(nodes=1, proxy=False, secret=True, command=version.serve, parent=directory) as cluster:
        cluster.up()
        observer.cluster = cluster
        run("login create shop --prefix shop/ --role raftkv-monitor")
        run("login list -w json")
        run("login revoke shop -w json")
        run("secret create spare.secret")
        run("secret add spare.secret")
        run("secret retire spare.secret")
