"""A record in another cluster with TLS and users.

The tie-breaker is a small *record* outside the cluster that lets half of the voters continue. `hanging` replaces files
by named pipes, which block every `open`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.config import ServerConfig
from raftkv.errors import ConfigError, Unavailable
from raftkv.node.tie_breaker import TieBreakerRecord
from raftkv.pb.services import methods
from raftkv.server.tie_breakers import Credentials, Record, open_record
from raftkv.server.tie_breakers.etcd import read_login
from tests.certificate_files import Authority
from tests.hanging import hanging
from tests.server.grpc_api import Api, Failed
from tests.server.process import Servers
from tests.support import WAIT_S, wait_for

RECORD = TieBreakerRecord(3, frozenset({1}))


def opened(address: str, **files: Path) -> Record:
    config = ServerConfig(**{f"tie_breaker_{kind}_file": path for kind, path in files.items()})  # type: ignore[arg-type]
    return open_record(address, cluster_id=7, record_id=1, credentials=Credentials.of(config))


@pytest.mark.long
async def test_a_record_behind_tls_needs_the_certificates(servers: Servers, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    cert, key = authority.issue("node", hosts=["127.0.0.1"])
    (port,) = servers.ports(1)
    url = f"https://127.0.0.1:{port}"
    files = ("--cert-file", str(cert), "--key-file", str(key), "--trusted-ca-file", str(authority.file))
    servers.start("--listen-client-urls", url, *files).ready()

    with pytest.raises(Unavailable, match="certificate"):
        await opened(url).create(RECORD)

    record = opened(url, trusted_ca=authority.file, cert=cert, key=key)
    await record.create(RECORD)
    assert await record.read() == RECORD


@pytest.mark.long
async def test_a_record_in_a_cluster_with_users_needs_a_login(
    servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.server.tie_breakers.etcd.ROUNDS_S", (WAIT_S,))  # A busy host hashes passwords slowly.
    node = servers.start().ready()
    api = Api(node.endpoint)
    for name, fields in (
        ("UserAdd", {"name": "root", "password": "secret"}),
        ("RoleAdd", {"name": "root"}),
        ("UserGrantRole", {"user": "root", "role": "root"}),
        ("AuthEnable", {}),
    ):
        request = methods()["etcdserverpb.Auth"][name].request_type(**fields)
        assert not isinstance(api.call("etcdserverpb.Auth", name, request), Failed), name
    login = tmp_path / "login"
    login.write_text("root:secret\n")

    with pytest.raises(Unavailable, match="user name is empty"):
        await opened(f"http://{node.endpoint}").create(RECORD)

    record = opened(f"http://{node.endpoint}", login=login)
    await record.create(RECORD)
    assert await record.read() == RECORD


def test_a_hanging_login_file_keeps_its_last_login(tmp_path: Path) -> None:
    login = tmp_path / "login"
    login.write_text("root:old\n")
    read_login(login)

    with hanging(login):
        assert read_login(login) == ("root", "old")

    login.write_text("root:new\n")
    wait_for(lambda: read_login(login) == ("root", "new"))


def test_a_login_file_without_a_password_is_refused(tmp_path: Path) -> None:
    login = tmp_path / "login"
    login.write_text("root\n")

    with pytest.raises(
        ConfigError, match=r"^--tie-breaker-login-file: .*: expected one line, NAME:PASSWORD, in UTF-8$"
    ):
        opened("http://127.0.0.1:1", login=login)
