"""Warnings about expiring client certificates, empty passwords and open ports, with a real node.

They appear in `raftkv doctor`, in the metrics, and in the client's error. A *side* is a server with the tokens of its
users.
"""

import json
import ssl
import subprocess
import sys
import urllib.request
from base64 import b64encode

import bcrypt
import pytest

from raftkv import connect
from raftkv.errors import Unreachable
from tests.certificate_files import Authority
from tests.needs import needs
from tests.server.process import servers_in
from tests.state.auth.signing_in import ServerWithUsers
from tests.support import wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def servers(tmp_path):
    with servers_in(tmp_path) as started:
        yield started


def findings(raftkv, check, *flags):
    return [one for one in json.loads(raftkv(*flags, "doctor", "--json").out)["findings"] if one["check"] == check]


def test_a_client_certificate_is_named_before_its_end_until_it_is_renewed(servers, raftkv, tmp_path):
    ca = Authority(tmp_path / "ca")
    cert, key = ca.issue("node", hosts=["127.0.0.1"], days=40)
    url = f"https://127.0.0.1:{servers.ports(1)[0]}"
    servers.start(
        "--listen-client-urls", url, f"--cert-file={cert}", f"--key-file={key}", f"--trusted-ca-file={ca.file}"
    ).ready()
    flags = ("--endpoints", url, f"--cacert={ca.file}", f"--cert={cert}", f"--key={key}")
    context = ssl.create_default_context(cafile=ca.file)
    context.load_cert_chain(cert, key)

    def shop(days):
        pair = [path.read_bytes() for path in ca.issue("shop", since_days=-40, days=40 + days)]
        return connect(url, ca_cert=ca.file, cert=pair[0], key=pair[1], timeout=2)

    def metrics():
        with urllib.request.urlopen(f"{url}/metrics", context=context) as response:
            return response.read().decode()

    with shop(days=1) as old:
        old.put("k", "v")
        (finding,) = findings(raftkv, "certificate", *flags)
        assert "the client 'shop' expires" in finding["what"]
        assert 'raftkv_client_certificate_ending{name="shop"} 1' in metrics()

        with shop(days=40) as renewed:
            renewed.put("k", "v")

        assert not findings(raftkv, "certificate", *flags)
        assert 'raftkv_client_certificate_ending{name="shop"} 0' in metrics()
    with pytest.raises(Unreachable, match="the client certificate has expired"), shop(days=-1) as expired:
        expired.get("k")


def test_a_user_with_the_empty_password_is_named_until_it_gets_another(servers, raftkv):
    endpoint = servers.start().ready().endpoint
    side = ServerWithUsers(endpoint)
    side.auth("UserAdd", name="imported", hashedPassword=b64encode(bcrypt.hashpw(b"", bcrypt.gensalt(4))))

    wait_for(lambda: "imported" in str(findings(raftkv, "password", "--endpoints", endpoint)), "the finding")
    side.auth("UserChangePassword", name="imported", password="new")

    assert not findings(raftkv, "password", "--endpoints", endpoint)
    assert not findings(raftkv, "open-port", "--endpoints", endpoint)
    side.close()


@needs("unshare")
def test_the_open_ports_of_a_member_are_named(raftkv, tmp_path):
    """The member runs in a network namespace without interfaces, and the doctor uses its Unix socket."""
    alone = ["unshare", "--map-root-user", "--net"]
    if subprocess.run([*alone, "true"], check=False).returncode:
        pytest.skip("this user cannot create namespaces")
    socket = f"unix://{tmp_path}/s"
    flags = [f"--listen-client-urls={socket},http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380"]
    flags += ["--advertise-client-urls=http://127.0.0.1:1", "--initial-advertise-peer-urls=http://127.0.0.1:2380"]

    with subprocess.Popen([*alone, sys.executable, "-m", "raftkv", "serve", *flags], cwd=tmp_path) as process:
        try:
            wait_for(lambda: process.poll() is not None or (tmp_path / "s").exists(), "the socket")
            assert raftkv("--endpoints", socket, "get", "k").code == 0
            peers, clients = findings(raftkv, "open-port", "--endpoints", socket)
        finally:
            process.kill()

    assert (peers["level"], clients["level"]) == ("note", "note")
    assert peers["what"].endswith("http://0.0.0.0:2380")
    assert clients["what"].endswith("http://0.0.0.0:2379")
