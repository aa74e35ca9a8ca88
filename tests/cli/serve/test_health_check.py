"""The health check of the container image."""

from __future__ import annotations

import subprocess
import sys

import pytest

from raftkv.cli.serve.health_check import find_node, flags_of
from raftkv.errors import ConfigError
from tests.server.process import servers_in
from tests.support import free_port


def process(processes, name, command, *, parent=0, container="mnt:[1]", variables=""):
    (processes / name / "ns").mkdir(parents=True)
    (processes / name / "ns/mnt").symlink_to(container)
    (processes / name / "stat").write_text(f"{name} (a b) S {parent} 0")
    for file, words in (("cmdline", command), ("environ", variables)):
        (processes / name / file).write_text("".join(f"{word}\0" for word in words.split()))
    return processes / name


def test_the_node_is_found_below_a_wrapper_and_only_in_this_container(tmp_path):
    process(tmp_path, "self", "python -m raftkv.cli.serve.health_check")
    process(tmp_path, "3", "python /bin/raftkv serve", container="mnt:[2]")
    with pytest.raises(ConfigError, match="0 processes"):
        find_node(tmp_path)

    process(tmp_path, "1", "tini -- raftkv serve")
    node = process(tmp_path, "7", "python /opt/raftkv/bin/raftkv serve", parent=1)

    assert find_node(tmp_path) == node


def test_the_flags_of_the_node_override_the_variables_of_the_image(tmp_path):
    command = "raftkv serve --name n1 -listen-client-urls https://0.0.0.0:1"
    node = process(tmp_path, "1", command, variables="ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2 ETCD_CERT_FILE=a=b")

    assert flags_of(node) == {"--listen-client-urls": "https://0.0.0.0:1", "--cert-file": "a=b"}


@pytest.mark.long
def test_a_node_with_users_and_client_certificates_is_healthy(raftkv, tmp_path):
    assert raftkv("cert", "create", f"--dir={tmp_path}/certs", "n1=127.0.0.1").code == 0
    ours, url = tmp_path / "certs/n1", f"https://127.0.0.1:{free_port()}"
    tls = (f"--cert-file={ours}/node.pem", f"--key-file={ours}/node.key", f"--trusted-ca-file={ours}/ca.pem")
    client = (f"--endpoints={url}", f"--cacert={ours}/ca.pem", f"--cert={ours}/node.pem", f"--key={ours}/node.key")
    with servers_in(tmp_path) as servers:
        node = servers.start("--listen-client-urls", url, *tls).ready()
        for command in ("user add root:secret", "auth enable"):
            assert raftkv(*client, *command.split()).code == 0
        check = [sys.executable, "-m", "raftkv.cli.serve.health_check", str(node.process.pid)]

        done = subprocess.run(check, capture_output=True, timeout=60)

        assert (done.returncode, done.stderr) == (0, b"")
