"""Published vulnerabilities of etcd's authorization.

Other tests cover these:

    CVE-2018-16886, GHSA-h6xx-pmxh-3wgp    test_certificates.py
    CVE-2026-73499, GHSA-xg4h-6gfc-h4m8    test_watches.py
    CVE-2026-33413, GHSA-q8m4-xhhv-38mg    test_access.py: every method, called by every kind of user
    GHSA-vjg6-93fv-qv64                    test_audit.py
    CVE-2026-59818, GHSA-3wh4-j44w-pg92    tests/server/test_tls_material.py: gRPC and HTTP share a port and its settings
    CVE-2026-73500, GHSA-6vch-q96h-7gc3    tests/net/listeners/test_grpc_call.py
    CVE-2018-1098, GHSA-5gjm-fj42-x983     tests/server/page/test_other_sites.py
    GHSA-5x4g-q5rc-36jp                    tests/server/test_tls_start.py: the offered cipher suites
    CVE-2020-15106, GHSA-p4g4-wgrh-qrg2,
    CVE-2020-15112, GHSA-m332-53r6-2w93    tests/storage/test_damage.py; users in a damaged state: tests/state/mvcc/test_checking.py
    GHSA-9gp7-6833-wv89, -pm3m-32r3-7mfh   tests/config/test_settings.py, tests/server/calls/test_bad_input.py
    CVE-2020-15114, GHSA-2xhq-gv6c-p224,
    CVE-2020-15136, GHSA-wr2v-9rpq-c35q,
    GHSA-j86v-2vjr-fg8f, -h8g9-6gvh-5mrc   tests/tls/test_mistakes.py: every endpoint must present a valid certificate
    CVE-2020-15115, GHSA-4993-m7g5-r9hh    docs/security.md: the length of passwords is left to their owners

A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from tests.server.gateway.http import Http
from tests.server.grpc_api import Failed
from tests.server.process import ServerProcess, servers_in
from tests.state.auth.signing_in import READ_WRITE, WRITE, ServerWithUsers, put_op

pytestmark = pytest.mark.long

LEASE = 7
MARKER = "Zw1eback-und-Tee"
DENIED = Failed("PERMISSION_DENIED", "etcdserver: permission denied")


@pytest.fixture(scope="module")
def serving(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    with servers_in(tmp_path_factory.mktemp("advisories")) as servers:
        yield servers.start("--log-level", "debug").ready()


@pytest.fixture(scope="module")
def side(serving: ServerProcess) -> Iterator[ServerWithUsers]:
    """bob has all permissions for `bob/`, and may write `blind`. A lease has one key of his and one of another user."""
    side = ServerWithUsers(serving.endpoint)
    side.add_role("bob", (b"bob/", b"bob0", READ_WRITE), (b"blind", b"", WRITE))
    side.add_user("bob", "bob")
    side.enable_auth()
    side.sign_in("bob")
    side.call("etcdserverpb.Lease", "LeaseGrant", "root", ID=LEASE, TTL=600)
    for key in (b"bob/1", b"eve/1"):
        side.call("etcdserverpb.KV", "Put", "root", key=key, value=b"v", lease=LEASE)
    yield side
    side.close()


def by_bob(side: ServerWithUsers, request: rpc_pb2.TxnRequest) -> object:
    return side.api.kv(request, metadata=side.shown("bob"))


def test_previous_values_and_leases_of_puts_in_a_txn_need_permission(side: ServerWithUsers) -> None:
    """CVE-2026-44283, GHSA-x35m-3gp4-4fh5."""
    for operation in (put_op(b"blind", prev_kv=True), put_op(b"bob/1", lease=LEASE)):
        assert by_bob(side, rpc_pb2.TxnRequest(success=[operation])) == DENIED
    assert not isinstance(by_bob(side, rpc_pb2.TxnRequest(success=[put_op(b"blind")])), Failed)


def test_nested_txns_need_permission_for_every_operation(side: ServerWithUsers) -> None:
    """CVE-2026-33343, GHSA-rfx7-8w68-q57q."""
    for operation in (put_op(b"eve/1"), rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"eve/1"))):
        for branch in ("success", "failure"):
            txn = rpc_pb2.TxnRequest(**{branch: [operation]})  # type: ignore[arg-type]
            for _ in range(3):
                txn = rpc_pb2.TxnRequest(**{branch: [rpc_pb2.RequestOp(request_txn=txn)]})  # type: ignore[arg-type]
            assert by_bob(side, txn) == DENIED


def test_keys_of_a_lease_are_hidden_without_permission_to_read_them(side: ServerWithUsers) -> None:
    """CVE-2023-32082, GHSA-3p4g-rcw5-8298."""
    asked = ("etcdserverpb.Lease", "LeaseTimeToLive", "bob")
    assert side.call(*asked, ID=LEASE, keys=True) == DENIED
    assert not side.call(*asked, ID=LEASE).keys


def test_passwords_and_tokens_never_appear_in_logs_state_or_metrics(
    side: ServerWithUsers, serving: ServerProcess
) -> None:
    """CVE-2021-28235, GHSA-gmph-wf7j-9gcm and GHSA-528j-9r78-wffx; for tokens in logs, etcd#20943."""
    assert not isinstance(side.auth("UserAdd", "root", name="marked", password=MARKER), Failed)
    assert not isinstance(side.auth("UserChangePassword", "root", name="marked", password=MARKER + "2"), Failed)
    assert isinstance(side.sign_in("marked", MARKER), Failed)
    assert not isinstance(side.sign_in("marked", MARKER + "2"), Failed)
    side.call("etcdserverpb.Maintenance", "Defragment", "root")  # Writes everything in memory to disk.

    secrets = [MARKER.encode(), side.tokens["marked"].encode()]
    files = [path for path in serving.data_dir.rglob("*") if path.is_file()]
    texts = {str(path): path.read_bytes() for path in files}
    texts["log"] = "\n".join(serving.lines).encode()
    texts["metrics"] = Http(f"http://{serving.endpoint}").ask("GET", "/metrics").body
    assert len(files) > 3
    assert b"marked" in b"".join(texts.values())
    for place, text in texts.items():
        assert not any(secret in text for secret in secrets), place


def test_other_users_of_the_host_cannot_read_the_data_directory(serving: ServerProcess) -> None:
    """CVE-2020-15113, GHSA-chh6-ppwq-jh92."""
    assert _others(serving.data_dir) == 0


def _others(path: Path) -> int:
    return path.stat().st_mode & 0o077
