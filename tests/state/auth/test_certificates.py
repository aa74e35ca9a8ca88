"""Certificates as logins: over gRPC without a token, the common name is the user. Over JSON it has no meaning.

A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import grpc
import pytest

from raftkv.errors import USER_NAME_EMPTY
from raftkv.pb import auth_pb2, rpc_pb2
from tests.certificate_files import Authority
from tests.server.gateway.http import b64
from tests.server.grpc_api import Api, Failed
from tests.server.process import Servers
from tests.state.auth.signing_in import READ_WRITE, ServerWithUsers


def with_certificate(ca: Authority, endpoint: str, name: str) -> ServerWithUsers:
    certificate, key = (path.read_bytes() for path in ca.issue(name))
    side = ServerWithUsers(endpoint)
    side.api = Api(endpoint, grpc.ssl_channel_credentials(ca.file.read_bytes(), key, certificate))
    return side


@pytest.mark.long
def test_the_common_name_of_a_certificate_is_the_user_but_not_for_json(servers: Servers, tmp_path: Path) -> None:
    """CVE-2018-16886, GHSA-h6xx-pmxh-3wgp: etcd's gateway gave all its clients the permissions of its own
    certificate.
    """
    ca = Authority(tmp_path / "ca")
    pair = ca.issue("node", hosts=["127.0.0.1"])
    port = servers.ports(1)[0]
    url = f"https://127.0.0.1:{port}"
    files = ("--cert-file", str(pair[0]), "--key-file", str(pair[1]), "--trusted-ca-file", str(ca.file))
    servers.start("--listen-client-urls", url, *files, "--client-cert-auth").ready()
    root, bob, eve = (with_certificate(ca, f"127.0.0.1:{port}", name) for name in ("root", "bob", "eve"))
    root.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
    for name, role in (("root", "root"), ("bob", "bob")):
        root.auth("UserAdd", name=name, options=auth_pb2.UserAddOptions(no_password=True))
        root.auth("UserGrantRole", user=name, role=role)
    assert not isinstance(root.auth("AuthEnable"), Failed)

    put = rpc_pb2.PutRequest(key=b"bob/1", value=b"v")
    assert not isinstance(root.api.kv(put), Failed)
    assert not isinstance(bob.api.kv(put), Failed)
    assert bob.api.kv(rpc_pb2.PutRequest(key=b"x")).code == "PERMISSION_DENIED"
    assert eve.api.kv(put).code == "UNAUTHENTICATED"
    assert root.auth("Authenticate", name="bob", password="").code == "UNKNOWN"

    certificate, key = ca.issue("root")
    shown = ("--cacert", str(ca.file), "--cert", str(certificate), "--key", str(key), "--noproxy", "*")
    body = json.dumps({"key": b64(b"bob/1")})
    asked = ["curl", "--silent", "--max-time", "20", *shown, "--data", body, f"{url}/v3/kv/range"]
    answer = json.loads(subprocess.run(asked, capture_output=True, text=True, check=True).stdout)
    assert answer["message"] == USER_NAME_EMPTY
    for side in (root, bob, eve):
        side.close()
