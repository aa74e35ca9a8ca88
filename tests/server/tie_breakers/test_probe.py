"""The probe of a record finds refusals, changes nothing, and delays no takeover.

The tie-breaker is a small *record* outside the cluster that lets half of the voters continue.
"""

import asyncio
import errno
import json
import os
import threading
from contextlib import closing, suppress

import pytest
from botocore.session import Session

from raftkv import connect
from raftkv.errors import Unavailable
from raftkv.pb.services import methods
from raftkv.server.tie_breakers import Record
from raftkv.server.tie_breakers.etcd import EtcdKey
from raftkv.server.tie_breakers.s3 import S3Object
from raftkv.server.tie_breakers.shared_directory import SharedDirectory
from tests.needs import needs
from tests.rigs.minio import running_minio
from tests.server.grpc_api import Api, Failed
from tests.server.tie_breakers.test_record import SEALED, WON
from tests.support import WAIT_S


def assert_probe_changes_nothing(place):
    with closing(place):
        with suppress(Unavailable):  # Some places refuse the probe of a missing record.
            place.check_writable()
        assert place.read() is None
        place.write(b"record", None)
        before = place.read()

        place.check_writable()

        assert place.read() == before


def test_a_probe_of_a_directory_leaves_no_file_and_finds_a_full_disk(tmp_path, monkeypatch):
    def sync(_descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    assert_probe_changes_nothing(SharedDirectory(tmp_path, "7-1"))
    monkeypatch.setattr(os, "fsync", sync)

    with pytest.raises(Unavailable, match="No space"):
        SharedDirectory(tmp_path, "7-1").check_writable()
    assert os.listdir(tmp_path / "7-1") == ["1"]


@pytest.mark.long
@needs("etcd")
def test_a_probe_of_etcd_changes_nothing(etcd_endpoint, tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.server.tie_breakers.etcd.ROUNDS_S", (WAIT_S,))

    assert_probe_changes_nothing(EtcdKey([etcd_endpoint], str(tmp_path)))


@pytest.mark.long
def test_a_probe_of_raftkv_creates_no_revision_and_finds_a_login_that_may_only_read(servers, tmp_path, monkeypatch):
    monkeypatch.setattr("raftkv.server.tie_breakers.etcd.ROUNDS_S", (WAIT_S,))
    endpoint = servers.start().ready().endpoint
    assert_probe_changes_nothing(EtcdKey([endpoint], "record"))
    with connect(endpoint) as kv:
        assert kv.put("next", "").revision == 3
    api = Api(endpoint)

    def auth(method, **fields):
        request = methods()["etcdserverpb.Auth"][method].request_type(**fields)
        assert not isinstance(api.call("etcdserverpb.Auth", method, request), Failed), method

    for name in ("root", "reader"):
        auth("UserAdd", name=name, password="secret")
        auth("RoleAdd", name=name)
        auth("UserGrantRole", user=name, role=name)
    auth("RoleGrantPermission", name="reader", perm={"key": b"record"})
    auth("AuthEnable")
    (tmp_path / "login").write_text("reader:secret")

    with closing(EtcdKey([endpoint], "record", login_file=tmp_path / "login").with_own_connection()) as place:
        assert place.read().data == b"record"
        with pytest.raises(Unavailable, match="permission denied"):
            place.check_writable()


@pytest.mark.long
@needs("minio")
def test_a_probe_of_minio_changes_nothing_and_finds_keys_that_may_only_read():
    statement = {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::ties/*"]}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    with running_minio("ties") as port:
        assert_probe_changes_nothing(S3Object("ties", "7-1"))
        with closing(Session().create_client("sts", "us-east-1", endpoint_url=f"http://127.0.0.1:{port}")) as sts:
            keys = sts.assume_role(RoleArn="arn:minio:iam:::role/reader", RoleSessionName="reader", Policy=policy)[
                "Credentials"
            ]
        os.environ.update(  # `running_minio` restores the variables.
            AWS_ACCESS_KEY_ID=keys["AccessKeyId"],
            AWS_SECRET_ACCESS_KEY=keys["SecretAccessKey"],
            AWS_SESSION_TOKEN=keys["SessionToken"],
        )

        with closing(S3Object("ties", "7-1")) as place:
            assert place.read().data == b"record"
            with pytest.raises(Unavailable, match="AccessDenied"):
                place.check_writable()


async def test_a_hanging_probe_does_not_delay_a_takeover(tmp_path):
    gate, place = threading.Event(), SharedDirectory(tmp_path, "7-1")
    place.check_writable = lambda: gate.wait(WAIT_S)
    record = Record(place, cluster_id=7, record_id=1)
    probe = asyncio.create_task(record.check_writable())
    await record.create(SEALED)

    assert await record.swap(SEALED, WON)

    assert not probe.done()
    gate.set()
    await probe
    await record.close()
