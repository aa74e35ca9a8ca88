"""How a client reaches its cluster: endpoints, TLS or the program's grpcio channels, the login, and the namespace."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from raftkv.client.transport.channel import Channel
from raftkv.client.transport.interface import GrpcChannel
from raftkv.client.transport.login import Login
from raftkv.client.transport.namespaced_channel import NamespacedChannel
from raftkv.client.transport.own_cluster import OwnCluster
from raftkv.errors import ConfigError
from raftkv.net.blocking_channel import Channel as BlockingChannel
from raftkv.net.client_tls import ClientTls
from raftkv.net.endpoints import parse_endpoint, target_of
from raftkv.net.lookup import SILENT_S, is_dns_name
from raftkv.net.namespace import Namespace

if TYPE_CHECKING:
    from raftkv.client.transport.grpcio_channel import GrpcioChannels


@dataclass(frozen=True, slots=True)
class Access:
    """The checked arguments of `connect`. Every channel of a client is opened here, so none can miss the namespace.

    Attributes:
        endpoints: the given ones, as `parse_endpoints` returns them, or the names of `channels`.
    """

    endpoints: tuple[str, ...]
    tls: ClientTls | None = None
    login: Login | None = None
    channels: GrpcioChannels | None = None
    prefer_leader: bool = False
    namespace: Namespace | None = None
    cluster: OwnCluster = field(default_factory=OwnCluster, compare=False, repr=False)
    discover: bool = False

    @property
    def all_endpoints(self) -> tuple[str, ...]:
        """The given endpoints, and then those that the client has learned from the member list."""
        return self.endpoints + self.cluster.discovery.learned

    def must_verify_cluster(self, address: str) -> bool:
        """Return whether a server must name the client's cluster before it gets a password or a request, because its
        address was learned or its member is gone (`raftkv.net.discovery`).
        """
        return self.cluster.discovery.must_verify_cluster(address)

    @property
    def names(self) -> list[str]:
        """The host names that the client looks up: those whose addresses can change. grpcio has its own resolver."""
        hosts = (target_of(endpoint).host for endpoint in self.all_endpoints)
        return list(filter(is_dns_name, hosts)) if self.channels is None else []

    async def dial(self, address: str, rotation: int = 0) -> GrpcChannel:
        """Connect to an endpoint; see `Channel.connect`. The caller sets the time limit.

        Raises:
            NotConnected: the attempt failed.
        """
        channel: GrpcChannel
        if self.channels is not None:
            channel = await self.channels.connect(address)
        else:
            # The first answer decides the cluster, and a name might have moved to another one since its last lookup.
            # So wait longer for the name server, before a remembered address is used.
            lookup_wait_s = None if self.cluster.id else SILENT_S
            channel = await Channel.connect(address, self.tls, rotation, lookup_wait_s)
        return channel if self.namespace is None else NamespacedChannel(channel, self.namespace)

    def dial_blocking(self, address: str, timeout_s: float) -> BlockingChannel:
        """Like `dial`, on the calling thread. Not for `channels`."""
        return BlockingChannel(address, self.tls, timeout_s=timeout_s, namespace=self.namespace)

    def stored_key(self, key: bytes) -> bytes:
        """Return a key of the program as the store has it, for a message to an operator."""
        return key if self.namespace is None else self.namespace.prefix + key

    def __str__(self) -> str:
        endpoints = ", ".join(self.endpoints)
        return endpoints if self.namespace is None else f"{endpoints} in the namespace {self.namespace}"

    def address_of(self, endpoint: str) -> str:
        """Check the endpoint that a caller has chosen for one call.

        Raises:
            ConfigError: it is malformed, or no channel has this name.
        """
        if self.channels is not None and endpoint not in self.endpoints:
            raise ConfigError(f"no channel is named {endpoint!r}; allowed: {', '.join(map(repr, self.endpoints))}")
        return parse_endpoint(endpoint, self.endpoints, tls=self.tls is not None)
