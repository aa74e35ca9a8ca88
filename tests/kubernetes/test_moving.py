"""The commands of docs/kubernetes.md that move Kubernetes' store from etcd to raftkv work as printed.

docs/glossary.md explains *secret*.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.page import ROOT, Page
from tests.needs import needs

pytestmark = pytest.mark.long

SCRIPT = """
set -eu
ip link set lo up
for address in 10.1.0.1 10.0.0.1 10.0.0.2 10.0.0.3; do ip address add $address/32 dev lo; done
raftkv() {{ {python} -m raftkv "$@"; }}
export -f raftkv

raftkv cert create --dir etcd-certs etcd=10.1.0.1
raftkv secret create cluster.secret
mkdir -p pki/etcd
cp etcd-certs/root/ca.pem pki/etcd/ca.crt
cp etcd-certs/root/client.pem pki/apiserver-etcd-client.crt
cp etcd-certs/root/client.key pki/apiserver-etcd-client.key
etcd --data-dir etcd --log-level error --listen-peer-urls http://10.1.0.1:2380 --listen-client-urls https://10.1.0.1:2379 \\
  --advertise-client-urls https://10.1.0.1:2379 --cert-file etcd-certs/etcd/node.pem --key-file etcd-certs/etcd/node.key &
flags="--endpoints https://10.1.0.1:2379 --cacert pki/etcd/ca.crt --dial-timeout 2m --command-timeout 2m"
for key in $(seq 20); do raftkv put /registry/$key value $flags; done

for n in 1 2 3; do
  mkdir host$n
  cp cluster.secret host$n
done
(cd host1; {serve_1}) &
(cd host2; {serve_2}) &
(cd host3; {serve_3}) &
raftkv --endpoints https://10.0.0.1:2379,https://10.0.0.2:2379 --secret-file cluster.secret \\
  --dial-timeout 2m --command-timeout 2m get none
{migrate} --once
raftkv --endpoints https://10.0.0.3:2379 --secret-file cluster.secret get "" --prefix --count-only -w fields
"""


@needs("etcd", "etcdctl", "unshare")
def test_the_store_of_kubernetes_moves_with_the_commands_of_the_manual(tmp_path: Path) -> None:
    if subprocess.run(["unshare", "-rn", "true"], check=False).returncode:
        pytest.skip("needs the permission to create a network namespace")
    blocks = [block.text for block in Page(ROOT / "docs/kubernetes.md").blocks if block.language == "sh"]
    serve, migrate = (
        text.replace("/etc/kubernetes", str(tmp_path)).replace("/var/lib/raftkv", "data") for text in blocks[-2:]
    )
    members, _, command = serve.partition("\n")
    on_host = [
        f"{members}\n{command.replace('n1', f'n{number}').replace('10.0.0.1', f'10.0.0.{number}')}"
        for number in (1, 2, 3)
    ]
    script = SCRIPT.format(
        python=sys.executable,
        serve_1=on_host[0],
        serve_2=on_host[1],
        serve_3=on_host[2],
        migrate=migrate.rstrip(),
    )

    done = subprocess.run(
        ["unshare", "-rn", "--pid", "--fork", "--kill-child", "bash", "-c", script],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )

    assert done.returncode == 0, done.stderr[-5000:]
    assert "20 keys are the same in both clusters" in done.stdout
    assert '"Count" : 20' in done.stdout
    revision = next(line for line in done.stdout.splitlines() if line.startswith('"Revision"'))
    assert int(revision.split()[-1]) > 1_000_000_000
