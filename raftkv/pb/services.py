"""All RPCs by their path, for servers and clients.

The message packages have a prefix (`raftkv.etcdserverpb`), so that one process can use raftkv and another etcd client.
The path of an RPC of etcd does not contain the prefix `raftkv.`, so it is the same as in etcd
(`/etcdserverpb.KV/Range`). The path of an RPC of raftkv begins with the full name of its service
(`/raftkv.store.Store/Batches`). The table is created from the descriptors, so it always agrees with the proto files.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from types import MappingProxyType

from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from raftkv.pb import (
    backup_pb2,
    drill_pb2,
    election_pb2,
    flight_pb2,
    lock_pb2,
    peer_pb2,
    report_pb2,
    rpc_pb2,
    settings_pb2,
    store_pb2,
)

OUR_PREFIX = "raftkv."
OUR_SERVICES = frozenset(
    {
        "raftkv.store.Store",
        "raftkv.peer.Peer",
        "raftkv.backup.Backup",
        "raftkv.drill.Drill",
        "raftkv.flight.Flight",
        "raftkv.report.Report",
        "raftkv.settings.Settings",
    }
)
_FILES = (
    rpc_pb2,
    lock_pb2,
    election_pb2,
    store_pb2,
    peer_pb2,
    flight_pb2,
    drill_pb2,
    report_pb2,
    settings_pb2,
    backup_pb2,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Method:
    """One RPC.

    Attributes:
        service: name of the service as sent, `etcdserverpb.KV`.
        name: `Range`.
        path: HTTP/2's `:path`, `/etcdserverpb.KV/Range`.
        request_type: class of the requests.
        response_type: class of the responses.
        client_streaming: the client sends a stream of requests.
        server_streaming: the server sends a stream of responses.
    """

    service: str
    name: str
    path: str
    request_type: type[Message]
    response_type: type[Message]
    client_streaming: bool
    server_streaming: bool


@cache
def methods() -> Mapping[str, Mapping[str, Method]]:
    """Return all methods in the order of the proto files, for example as `methods()["etcdserverpb.KV"]["Range"]`."""
    services: dict[str, Mapping[str, Method]] = {}
    for file in _FILES:
        for service in file.DESCRIPTOR.services_by_name.values():
            services[wire_name(service)] = MappingProxyType({found.name: found for found in methods_of(service)})
    return MappingProxyType(services)


def method_at(path: str) -> Method:
    """Return the method with this path."""
    _, service, name = path.split("/")
    return methods()[service][name]


def methods_of(service: ServiceDescriptor) -> tuple[Method, ...]:
    """Return the methods of one service, in the order of its proto file."""
    return tuple(_method(wire_name(service), method) for method in service.methods)


def wire_name(service: ServiceDescriptor) -> str:
    """Return a service's name in paths."""
    full_name: str = service.full_name
    return full_name if full_name in OUR_SERVICES else full_name.removeprefix(OUR_PREFIX)


def _method(service: str, method: MethodDescriptor) -> Method:
    return Method(
        service=service,
        name=method.name,
        path=f"/{service}/{method.name}",
        request_type=GetMessageClass(method.input_type),
        response_type=GetMessageClass(method.output_type),
        client_streaming=method.client_streaming,
        server_streaming=method.server_streaming,
    )
