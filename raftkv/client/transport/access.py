"""How a client reaches its cluster: endpoints, TLS or the program's grpcio channels, and the login."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from raftkv.client.transport.channel import Channel
from raftkv.client.transport.interface import GrpcChannel
from raftkv.client.transport.login import Login
from raftkv.errors import ConfigError
from raftkv.net.client_tls import ClientTls
from raftkv.net.endpoints import parse_endpoint

if TYPE_CHECKING:
    from raftkv.client.transport.grpcio_channel import GrpcioChannels


@dataclass(frozen=True, slots=True)
class Access:
    """The checked arguments of `connect`.

    Attributes:
        endpoints: as `parse_endpoints` returns them, or the names of `channels`.
    """

    endpoints: tuple[str, ...]
    tls: ClientTls | None = None
    login: Login | None = None
    channels: GrpcioChannels | None = None
    prefer_leader: bool = False

    async def dial(self, address: str, rotation: int = 0) -> GrpcChannel:
        """Connect to an endpoint; see `Channel.connect`. The caller sets the time limit.

        Raises:
            NotConnected: the attempt failed.
        """
        if self.channels is not None:
            return await self.channels.connect(address)
        return await Channel.connect(address, self.tls, rotation)

    def address_of(self, endpoint: str) -> str:
        """Check the endpoint that a caller has chosen for one call.

        Raises:
            ConfigError: it is malformed, or no channel has this name.
        """
        if self.channels is not None and endpoint not in self.endpoints:
            raise ConfigError(f"no channel is named {endpoint!r}; allowed: {', '.join(map(repr, self.endpoints))}")
        return parse_endpoint(endpoint, self.endpoints, tls=self.tls is not None)
