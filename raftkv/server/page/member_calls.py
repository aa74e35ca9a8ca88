"""Sends the web page's requests to the members: within the process to this node, and to the peer ports of the others."""

from __future__ import annotations

import asyncio
from typing import Any

from google.protobuf.message import Message

from raftkv.errors import PeerError, RequestError
from raftkv.net.hindrance import ErrorWithKind
from raftkv.pb.services import method_at
from raftkv.raft.types import NodeId
from raftkv.server import Sources
from raftkv.transport.peer_calls import call_method


class NoAnswer(ErrorWithKind):
    """A member has not answered, for the reason in the text. `because` adds the kind of network failure
    (`raftkv.net.hindrance`).
    """


class Members:
    """Sends requests to the members of the cluster."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources

    @property
    def ids(self) -> list[NodeId]:
        """The IDs of all members, beginning with this node's ID."""
        return [self._sources.node.raft.node_id, *sorted(self._sources.transport.addresses())]

    async def ask(self, member: NodeId, path: str, request: Message, *, timeout_s: float) -> Any:
        """Send a request to a member, and return the response, or raise NoAnswer."""
        try:
            if member == self._sources.node.raft.node_id:
                return await self._sources.services.ask(path, request, timeout_s=timeout_s)
            transport = self._sources.transport
            address = transport.addresses().get(member)
            if address is None:
                raise NoAnswer("its address is not known")
            method = method_at(path)
            async with asyncio.timeout(timeout_s):  # The lookup, TLS and the call each have a limit of their own.
                return await call_method(address, method, request, timeout_s=timeout_s, tls=transport.client_context)
        except TimeoutError as error:
            raise NoAnswer(f"no response within {timeout_s:g} s").because(error) from None
        except (PeerError, RequestError) as error:
            raise NoAnswer(str(error)).because(error) from None
