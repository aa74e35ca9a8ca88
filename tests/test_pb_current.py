"""raftkv/pb is the output of protoc for proto/, and proto/ has every RPC of etcd 3.4."""

from __future__ import annotations

import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest
from google.protobuf.message import Message

from raftkv.pb import health_pb2, paths, rpc_pb2, store_pb2
from raftkv.pb.services import methods, methods_of

ROOT = Path(__file__).parent.parent
SOURCES = sorted((ROOT / "proto" / "raftkv" / "pb").glob("*.proto"))

# service -> RPCs; ">" the client streams, "<" the server streams. As listed by `api/etcdserverpb/rpc.proto`,
# `v3lock.proto` and `v3election.proto` of etcd 3.4.
ETCD_3_4 = {
    "etcdserverpb.KV": "Range Put DeleteRange Txn Compact",
    "etcdserverpb.Watch": "><Watch",
    "etcdserverpb.Lease": "LeaseGrant LeaseRevoke ><LeaseKeepAlive LeaseTimeToLive LeaseLeases",
    "etcdserverpb.Cluster": "MemberAdd MemberRemove MemberUpdate MemberList MemberPromote",
    "etcdserverpb.Maintenance": "Alarm Status Defragment Hash HashKV <Snapshot MoveLeader",
    "etcdserverpb.Auth": (
        "AuthEnable AuthDisable Authenticate UserAdd UserGet UserList UserDelete UserChangePassword UserGrantRole "
        "UserRevokeRole RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission RoleRevokePermission"
    ),
    "v3lockpb.Lock": "Lock Unlock",
    "v3electionpb.Election": "Campaign Proclaim Leader <Observe Resign",
}


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with newly generated code, from the installed protoc."""
    out = tmp_path_factory.mktemp("generated")
    options = [f"-I{ROOT / 'proto'}", f"--python_out={out}", f"--pyi_out={out}"]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options, *SOURCES], check=True)
    return out


@pytest.mark.long  # It downloads a protoc.
def test_generated_protobuf_code_matches_its_source(tmp_path: Path) -> None:
    subprocess.run([sys.executable, str(ROOT / "proto/generate.py"), str(tmp_path)], check=True)

    for name in (f"raftkv/pb/{source.stem}{suffix}" for source in SOURCES for suffix in ("_pb2.py", "_pb2.pyi")):
        assert (ROOT / name).read_text() == (tmp_path / name).read_text(), f"{name} is stale: run `make proto`"


@pytest.mark.parametrize("source", [source.stem for source in SOURCES])
def test_the_current_protoc_generates_the_same_descriptor_and_stub(generated: Path, source: str) -> None:
    def descriptor_and_stub(root: Path) -> tuple[str, str]:
        (descriptor,) = re.findall(r"AddSerializedFile.*", (root / f"raftkv/pb/{source}_pb2.py").read_text())
        return descriptor, (root / f"raftkv/pb/{source}_pb2.pyi").read_text()

    assert descriptor_and_stub(ROOT) == descriptor_and_stub(generated), f"{source} is stale: run `make proto`"


def test_generated_code_works_with_the_oldest_allowed_protobuf() -> None:
    (wanted,) = re.findall(r'"protobuf>=([\d.]+),', (ROOT / "pyproject.toml").read_text())
    for path in (ROOT / "raftkv/pb").glob("*_pb2.py"):
        assert f"# Protobuf Python Version: {wanted}\n" in path.read_text()


def test_every_generated_module_has_its_proto_file() -> None:
    stems = {path.name.removesuffix("_pb2.py") for path in (ROOT / "raftkv" / "pb").glob("*_pb2.py")}

    assert stems == {source.stem for source in SOURCES}


@pytest.mark.parametrize(
    ("service", "rpc"), [(service, rpc) for service, rpcs in ETCD_3_4.items() for rpc in rpcs.split()]
)
def test_every_rpc_of_etcd_has_its_path(service: str, rpc: str) -> None:
    name = rpc.lstrip("<>")

    method = methods()[service][name]

    assert method.path == f"/{service}/{name}"
    assert (method.client_streaming, method.server_streaming) == (">" in rpc, "<" in rpc)


def test_every_hard_coded_path_belongs_to_an_rpc() -> None:
    written = {value for name, value in vars(paths).items() if name.isupper()}

    assert written <= {method.path for service in methods().values() for method in service.values()}


def test_names_of_raftkvs_own_services_do_not_change() -> None:
    batches = methods()["raftkv.store.Store"]["Batches"]

    assert (batches.path, batches.request_type, batches.response_type) == (
        "/raftkv.store.Store/Batches",
        store_pb2.NumberedRequest,
        store_pb2.NumberedResponse,
    )
    assert batches.client_streaming
    assert batches.server_streaming
    assert methods()["raftkv.peer.Peer"]["Stream"].client_streaming


def test_message_classes_are_the_generated_ones() -> None:
    assert methods()["etcdserverpb.KV"]["Range"].request_type is rpc_pb2.RangeRequest
    for service in methods().values():
        for method in service.values():
            assert issubclass(method.request_type, Message)
            assert issubclass(method.response_type, Message)


def test_a_program_can_also_import_the_original_of_every_proto_file() -> None:
    """A process has one pool of descriptors. It rejects a second file or message with the same name, for example from
    `grpc_health` or from a client of etcd.
    """
    files = [import_module(f"raftkv.pb.{source.stem}_pb2").DESCRIPTOR for source in SOURCES]

    assert all(file.name.startswith("raftkv/") and file.package.startswith("raftkv.") for file in files)


def test_the_health_service_has_the_paths_of_grpcs_own() -> None:
    found = methods_of(health_pb2.DESCRIPTOR.services_by_name["Health"])

    assert [method.path for method in found] == ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"]
