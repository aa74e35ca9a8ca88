"""`kubeadm init` accepts raftkv as its external etcd, with the configuration of docs/kubernetes.md."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.compat.packages import FetchError
from tests.docs.page import ROOT, Page
from tests.kubernetes.control_plane import install
from tests.needs import missing
from tests.rigs.logins import create_login

pytestmark = pytest.mark.before_release

PACKAGE = "kubernetes-node=1.34.3"
THIS_HOST = """\
kubernetesVersion: v1.34.3
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: 192.0.2.1}}
nodeRegistration: {{criSocket: "unix://{folder}/no-containers.sock", name: localhost}}
"""


def manual_configuration(cluster: LocalCluster, directory: Path) -> str:
    """The YAML in the manual, with the addresses and files of this cluster."""
    (text,) = (block.text for block in Page(ROOT / "docs/kubernetes.md").blocks if block.language == "yaml")
    create_login(cluster, "docs/kubernetes.md", directory)
    here = {f"https://10.0.0.{number}:2379": endpoint for number, endpoint in enumerate(cluster.endpoints.values(), 1)}
    here["/etc/kubernetes/pki/raftkv"] = str(directory)
    for printed, real in here.items():
        assert printed in text, printed
        text = text.replace(printed, real)
    return text


def test_kubeadm_accepts_the_version_of_three_nodes(tmp_path: Path) -> None:
    """Only the check of the etcd version counts: this host is not prepared for Kubernetes."""
    try:
        programs = install(PACKAGE, ("kubeadm",), folder_name="kubeadm")
    except FetchError as error:
        missing(f"no kubeadm on the PATH, nor from conda-forge: {error}")
    config = tmp_path / "kubeadm.yaml"
    with LocalCluster.temporary(nodes=3, proxy=False, secret=True) as cluster:
        cluster.up()
        config.write_text(manual_configuration(cluster, tmp_path) + THIS_HOST.format(folder=tmp_path))

        done = subprocess.run(
            [
                programs / "kubeadm",
                *["init", "phase", "preflight", "--dry-run", "--ignore-preflight-errors=all", "--config"],
                config,
            ],
            env={**os.environ, "KUBEADM_INIT_DRYRUN_DIR": str(tmp_path)},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    said = done.stdout + done.stderr
    assert done.returncode == 0, said
    assert "Running pre-flight checks" in said
    assert "ExternalEtcd" not in said
