"""Streams that renew leases after a GOAWAY, or through etcd's gRPC proxy.

A renewal is normally a call of its own, so that neither its wait nor its error affects other leases. A stopping member
accepts no new call, but serves open streams for several seconds. A client with leases therefore opens this one in advance.
"""

from __future__ import annotations

import asyncio
from collections import deque

from raftkv.client.transport.interface import GrpcCall
from raftkv.errors import Code
from raftkv.net.grpc_status import CallEnded, End


class RenewalStream:
    """Owns an open `LeaseKeepAlive` call.

    Attributes:
        token: the login token with which the call began.
        is_open: whether the call accepts renewals. It never opens again.
    """

    def __init__(self, call: GrpcCall, token: str) -> None:
        self.token = token
        self.is_open = True
        self._call = call
        self._awaited: deque[asyncio.Future[bytes | End]] = deque()
        """In the order of the requests, which the responses keep. A timeout ends the stream, so they cannot pile up."""
        call.listen(self._receive, self._end, lambda: None)

    async def ask(self, request: bytes, timeout: float) -> bytes:
        """Send a renewal, and return its response. Raises CallEnded if there is none."""
        assert self.is_open, "a renewal for a stream that has ended"
        answered: asyncio.Future[bytes | End] = asyncio.get_running_loop().create_future()
        self._awaited.append(answered)
        self._call.send_message(request)
        await asyncio.wait([answered], timeout=timeout)
        if not answered.done():
            self._call.cancel()
        answer = await answered
        if isinstance(answer, End):
            raise CallEnded(answer)
        return answer

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self._call.finish()

    def _receive(self, response: bytes) -> None:
        if self._awaited:
            self._awaited.popleft().set_result(response)

    def _end(self, end: End) -> None:
        """Let all renewals be repeated. The status might be about one lease, and must not end the others."""
        self.is_open = False
        while self._awaited:
            self._awaited.popleft().set_result(End(Code.UNAVAILABLE, end.message))


async def first_response(call: GrpcCall, request: bytes, timeout: float) -> bytes:
    """Send one request on a new call, which stays open until the response. Raises CallEnded if there is none.

    Renewals through etcd's proxy need this. It answers those on one stream in any order, and renews while that is open.
    """
    try:
        call.send_message(request)
        async with asyncio.timeout(timeout):
            response = await call.read()
    except TimeoutError:
        raise CallEnded(End(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")) from None
    finally:
        call.cancel()
    if response is None:
        raise CallEnded(End(Code.UNAVAILABLE, "the server ended the call without an answer"))
    return response
