"""The shipped files for systemd, containers and Kubernetes start the documented nodes, as far as this can be tested
without them.

The doctor is the health check `raftkv doctor`. docs/glossary.md explains *secret*.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

import raftkv
from raftkv.build_version import RELEASE, build_version
from raftkv.cli.serve.command import serve
from raftkv.cli.serve.node_config import config_from
from raftkv.config import ServerConfig
from tests.needs import needs, require
from tests.server.process import servers_in
from tests.shipped_members import (
    MANIFEST,
    STARTS,
    SYSTEMD,
    create_secret,
    image_variables,
    pod_variables,
    systemd_variables,
)

CLUSTER = Path(__file__).parent.parent / "cluster"
COMPOSE = yaml.safe_load((CLUSTER / "container/compose.yaml").read_text())

NAMESPACES = ("unshare", "--user", "--map-root-user", "--net", "--mount")


def configured(monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], *flags: str) -> ServerConfig:
    """The configuration that results from these variables, each of which must have an effect."""
    for name in os.environ:
        if name.startswith(("RAFTKV_", "ETCD_")):
            monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    ctx = serve.make_context("serve", list(flags))
    assert ctx.obj.notes == []
    config = config_from(ctx.params, given=ctx.obj.where)
    config.check_first_start(is_joining=bool(ctx.params["join"]))
    return config


@pytest.fixture(scope="module")
def secret(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return create_secret(tmp_path_factory.mktemp("secret"))


SHIPPED = {
    "raftkv.env": systemd_variables(),
    "raftkv.yaml": pod_variables(),
    "compose.yaml": COMPOSE["services"]["n1"]["environment"],
}


@pytest.mark.long
@pytest.mark.parametrize("variables", SHIPPED.values(), ids=SHIPPED)
def test_history_does_not_stop_writes_with_the_shipped_settings(tmp_path: Path, variables: dict[str, str]) -> None:
    """One member with a small quota gets all variables of a file, except its addresses. It writes three quotas."""
    settings = {name: value for name, value in variables.items() if not re.search("URL|CLUSTER|DATA_DIR|SECRET", name)}
    with servers_in(tmp_path) as servers:
        node = servers.start("--quota-backend-bytes", "8MB", environment=settings).ready()
        with raftkv.connect(node.endpoint, timeout=30) as kv:
            for _ in range(1200):
                kv.put("one", "x" * 20_000)

            assert kv.get("one").version == 1200


def test_a_stopping_pod_serves_until_it_has_left_the_service() -> None:
    spec = MANIFEST[-1]["spec"]["template"]["spec"]

    program, seconds = spec["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]

    assert program == "sleep"
    assert 0 < int(seconds) <= spec["terminationGracePeriodSeconds"] / 2


def test_the_example_environment_file_configures_a_member(monkeypatch: pytest.MonkeyPatch, secret: Path) -> None:
    config = configured(monkeypatch, systemd_variables() | {"RAFTKV_SECRET_FILE": str(secret)})

    assert (config.name, sorted(config.initial_cluster)) == ("n1", ["n1", "n2", "n3"])
    assert config.auto_compaction_s == 86_400


@needs("systemd-analyze")
@pytest.mark.parametrize("name", ["raftkv.service", "raftkv-backup.service"])
def test_systemd_accepts_every_line_of_the_unit(tmp_path: Path, name: str) -> None:
    unit = tmp_path / name
    unit.write_text((SYSTEMD / name).read_text().replace("/opt/raftkv/bin/raftkv", "/bin/true"))
    (tmp_path / f"{name}.d").mkdir()
    shutil.copy(SYSTEMD / "hardened.conf", tmp_path / f"{name}.d")

    done = subprocess.run(
        ["systemd-analyze", "verify", str(unit)],
        env=os.environ | {"SYSTEMD_UNIT_PATH": f"{tmp_path}:"},
        capture_output=True,
        text=True,
        timeout=60,
    )

    assert name not in done.stderr, done.stderr


def test_the_hardened_systemd_unit_leaves_proc_readable() -> None:
    """The host id that `raftkv doctor` compares, and the metrics `process_*`, come from files outside /proc/PID."""
    lines = (SYSTEMD / "hardened.conf").read_text().splitlines()

    assert not [line for line in lines if line.startswith("ProcSubset=") and line != "ProcSubset=all"]


@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_the_members_of_the_compose_file_form_one_cluster(
    monkeypatch: pytest.MonkeyPatch, name: str, secret: Path
) -> None:
    variables = COMPOSE["services"][name]["environment"] | {"RAFTKV_SECRET": secret.read_text()}

    config = configured(monkeypatch, image_variables() | variables)

    assert config.name == name
    assert set(config.initial_cluster) == set(COMPOSE["services"])


@pytest.fixture
def pod(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, secret: Path) -> Any:
    """Start a pod's container and return the configuration of its node."""
    (container,) = MANIFEST[-1]["spec"]["template"]["spec"]["containers"]
    program = tmp_path / "bin/raftkv"
    program.parent.mkdir()
    program.write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    program.chmod(0o755)

    def start(number: int) -> ServerConfig:
        variables = pod_variables(number) | {
            "RAFTKV_SECRET_FILE": str(secret),
            "RAFTKV_DATA_DIR": str(tmp_path / f"data{number}"),
        }
        path = f"{program.parent}:{os.environ['PATH']}"
        done = subprocess.run(
            [*container["command"], *container["args"]], env=variables | {"PATH": path}, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        command, *flags = done.stdout.splitlines()
        assert command == "serve"
        return configured(monkeypatch, variables, *flags)

    return start


@pytest.mark.long
def test_the_first_kubernetes_pods_create_one_cluster(pod: Any) -> None:
    first = [pod(number) for number in range(3)]

    assert {config.initial_cluster_state for config in first} == {"auto"}
    assert len({config.cluster_id for config in first}) == 1
    assert len({config.member_id for config in first}) == 3


@pytest.mark.long
def test_a_later_pod_joins_under_its_own_host_name(pod: Any) -> None:
    config = pod(3)

    assert config.peer_urls == ("http://raftkv-3.raftkv-peers:2380",)
    assert not config.initial_cluster


@pytest.mark.long
def test_pods_advertise_names_that_other_namespaces_can_resolve(pod):
    assert pod(1).client_urls == ("https://raftkv-1.raftkv-peers.shop.svc:2379",)


def require_namespaces() -> None:
    require("unshare")
    if subprocess.run([*NAMESPACES, "true"], capture_output=True).returncode:
        pytest.skip("needs the permission to create network and mount namespaces")


@pytest.mark.long
def test_pods_scale_up_and_down_and_up_again_after_one_has_lost_its_volume(tmp_path: Path) -> None:
    require_namespaces()
    command = [*NAMESPACES, sys.executable, "-m", "tests.pods", str(tmp_path), "scale"]

    done = subprocess.run(command, capture_output=True, text=True, timeout=300)

    assert done.returncode == 0, done.stderr


@pytest.mark.long
@pytest.mark.before_release
def test_pods_with_their_own_certificates_move_to_a_secret(tmp_path):
    require_namespaces()
    command = [*NAMESPACES, sys.executable, "-m", "tests.pods", str(tmp_path), "move"]

    done = subprocess.run(command, capture_output=True, text=True, timeout=300)

    assert done.returncode == 0, done.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    "file", [one if "kubernetes" in one else pytest.param(one, marks=pytest.mark.rotated) for one in STARTS]
)
def test_a_majority_with_empty_disks_waits_for_the_member_with_the_data(tmp_path, file):
    require_namespaces()
    command = [*NAMESPACES, sys.executable, "-m", "tests.shipped_members", file, str(tmp_path)]

    done = subprocess.run(command, capture_output=True, text=True, timeout=300)

    assert done.returncode == 0, "\n".join([done.stderr, *(log.read_text() for log in tmp_path.glob("*.log"))])


@pytest.mark.long
@pytest.mark.parametrize("has_data", [False, True], ids=["new", "old"])
@pytest.mark.parametrize("file", STARTS)
def test_a_member_of_a_shipped_file_refuses_to_start_without_its_secret(tmp_path, file, has_data):
    require_namespaces()
    data = tmp_path / "data"
    if has_data:
        with servers_in(tmp_path) as servers:
            servers.start("--data-dir", str(data)).ready()
    before = {path: path.stat().st_mtime_ns for path in data.rglob("*.mdb")}
    command, shipped = STARTS[file](0)
    variables = {name: value.replace("https:", "http:") for name, value in shipped.items() if "SECRET" not in name}
    variables |= {"RAFTKV_DATA_DIR": str(data), "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

    done = subprocess.run([*NAMESPACES, *command], env=variables, capture_output=True, text=True, timeout=60)

    assert done.returncode == 2
    assert "raftkv secret create" in done.stderr
    assert bool(before) == has_data
    assert before == {path: path.stat().st_mtime_ns for path in data.rglob("*.mdb")}


def test_every_file_that_starts_members_is_tested_with_empty_disks():
    """A new file needs an entry in `shipped_members.STARTS`."""
    starts_members = re.compile(r"\braftkv\W+serve\b|initial.cluster|\bimage:|\bExecStart=", re.IGNORECASE)
    used_by_starts = {"container/Dockerfile", "systemd/raftkv.service", "install/__main__.py"}
    backups = {"kubernetes/backup.yaml", "systemd/raftkv-backup.service"}
    files = [
        path
        for path in (*CLUSTER.rglob("*"), *SYSTEMD.glob("*"), *SYSTEMD.parent.glob("*.py"))
        if path.is_file() and "__pycache__" not in path.parts
    ]

    found = {"/".join(path.parts[-2:]) for path in files if starts_members.search(path.read_text())}

    assert found == STARTS.keys() | used_by_starts | backups


def test_only_members_reach_the_peer_port_of_a_pod():
    (policy,) = (one["spec"] for one in MANIFEST if one["kind"] == "NetworkPolicy")
    template = MANIFEST[-1]["spec"]["template"]
    members = {"matchLabels": template["metadata"]["labels"]}
    ports = {one["name"]: one["containerPort"] for one in template["spec"]["containers"][0]["ports"]}

    sources = [(port["port"], rule.get("from", "anywhere")) for rule in policy["ingress"] for port in rule["ports"]]

    assert policy["podSelector"] == members
    assert sorted(sources) == [
        (ports["clients"], "anywhere"),
        (ports["peers"], [{"podSelector": members}]),
        (ports["metrics"], "anywhere"),
    ]


@pytest.mark.parametrize(("name", "factor"), [("raftkv.yaml", 1), ("backup.yaml", 2)])
def test_pods_request_their_memory_limit_which_is_the_smallest_of_the_manual(name, factor):
    *_, workload = yaml.safe_load_all((CLUSTER / "kubernetes" / name).read_text())
    resources = workload["spec"]["template"]["spec"]["containers"][0]["resources"]
    smallest = re.search(r"plan: memory\W+(\d+) GiB", (CLUSTER.parent / "docs/production.md").read_text())

    assert resources["requests"]["memory"] == resources["limits"]["memory"] == f"{factor * int(smallest[1])}Gi"


def test_compose_builds_its_image_once_and_never_pulls_it():
    members = COMPOSE["services"].values()

    assert sum("build" in member for member in members) == 1
    assert {(member["image"], member["pull_policy"]) for member in members} == {("raftkv", "never")}


@needs("git")
def test_the_image_of_a_release_has_its_plain_version(tmp_path):
    """Copy the files that Docker would, and run the step before the wheel is built."""
    checkout = tmp_path / "checkout"
    (checkout / "raftkv").mkdir(parents=True)
    for name in ("raftkv/__init__.py", "pyproject.toml", "Makefile"):
        (checkout / name).write_text("# text\n")
    commit = (
        f"git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -qm a && git tag v{RELEASE}"
    )
    subprocess.run(["sh", "-ec", commit], cwd=checkout, check=True)
    included = re.findall(r"^!(.+)", (CLUSTER / "container/Dockerfile.dockerignore").read_text(), re.MULTILINE)
    shutil.copytree(
        checkout, tmp_path / "src", ignore=lambda at, names: set(names) - set(included) if Path(at) == checkout else ()
    )
    (tmp_path / "src/.git/config").unlink()

    (step,) = re.findall(r"^RUN (.*git update-index.*)", (CLUSTER / "container/Dockerfile").read_text(), re.MULTILINE)
    subprocess.run(["sh", "-ec", step], cwd=tmp_path / "src", check=True)

    assert build_version(tmp_path / "src/raftkv") == RELEASE


@pytest.mark.long
def test_the_image_compiles_the_standard_library_before_it_drops_root(tmp_path):
    last_stage = (CLUSTER / "container/Dockerfile").read_text().rpartition("\nFROM ")[2]
    as_root, _ = last_stage.split("\nUSER 10001:10001\n")
    (step,) = re.findall(r"^RUN (.*compileall.*)", as_root, re.MULTILINE)
    environment = {
        "PATH": str(Path(sys.executable).parent),
        "PYTHONPYCACHEPREFIX": str(tmp_path),
        "PYTHONDONTWRITEBYTECODE": "1",
    }

    subprocess.run(["/bin/sh", "-ec", step], env=environment, check=True)

    imports = [sys.executable, "-Sv", "-c", "import asyncio, http.client, json, ssl"]
    log = subprocess.run(imports, env=environment, capture_output=True, text=True, check=True).stderr
    assert set(re.findall(r"# code object from .*\.(pyc?)", log)) == {"pyc"}


def test_containers_drop_unneeded_privileges() -> None:
    (container,) = MANIFEST[-1]["spec"]["template"]["spec"]["containers"]

    assert container["securityContext"]["readOnlyRootFilesystem"]
    assert all(member["read_only"] and member["cap_drop"] == ["ALL"] for member in COMPOSE["services"].values())
    assert re.search(r"^USER 10001", (CLUSTER / "container/Dockerfile").read_text(), re.MULTILINE)


@pytest.mark.long
def test_the_help_of_local_clusters_shows_one_example_per_line() -> None:
    done = subprocess.run(
        [sys.executable, str(CLUSTER / "local.py"), "--help"], capture_output=True, text=True, timeout=60
    )

    assert "  python cluster/local.py up\n  python cluster/local.py kill n2\n" in done.stdout
    assert "\\b" not in done.stdout
