"""A client outside the fleet. It reconnects at once, and asks another member after 200 ms, so it waits only for them."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import Any, Final

from google.protobuf.message import Message

from benchmarks.fleet.go_channel import GoChannel
from benchmarks.fleet.marks import MARK_KEY, mark_value
from benchmarks.fleet.tls_connection import Dialer
from raftkv.net.grpc_status import CallEnded
from raftkv.pb import paths, rpc_pb2
from tests.rigs.production import Site

ATTEMPT_S: Final = 0.2
RETRY_S: Final = 0.005
RECONNECT_S: Final = 0.05
WRITE_INTERVAL_S: Final = 0.05
GIVE_UP_S: Final = 120.0


def port_of(endpoint: str) -> int:
    return int(endpoint.rpartition(":")[2])


class Bystander:
    """The user root. `channel.run` must run beside its calls, which raise TimeoutError after `GIVE_UP_S`.

    Attributes:
        longest_write_s: of `keep_writing` and `put_mark`. The caller resets it.
    """

    def __init__(self, site: Site) -> None:
        addresses = [[port_of(endpoint)] for endpoint in site.endpoints]
        self.channel = GoChannel(Dialer(site.files("root")), addresses, backoff_s=lambda _: RECONNECT_S)
        self.longest_write_s = 0.0

    async def insist(self, path: str, request: Message, port: int | None = None) -> Any:
        """Repeat a request until it succeeds. Slow attempts continue beside the later ones."""
        attempts: set[asyncio.Task[Any]] = set()
        try:
            async with asyncio.timeout(GIVE_UP_S):
                while True:
                    attempts.add(asyncio.create_task(self._attempt(path, request, port)))
                    done, attempts = await asyncio.wait(attempts, timeout=ATTEMPT_S, return_when="FIRST_COMPLETED")
                    for attempt in done:
                        if attempt.result() is not None:
                            return attempt.result()
        finally:
            for attempt in attempts:
                attempt.cancel()

    async def _attempt(self, path: str, request: Message, port: int | None) -> Any:
        with suppress(CallEnded):
            return await self.channel.call(path, request, port=port)
        await asyncio.sleep(RETRY_S)
        return None

    async def get(self, key: bytes, port: int | None = None) -> rpc_pb2.RangeResponse:
        return await self.insist(paths.RANGE, rpc_pb2.RangeRequest(key=key), port)

    async def status(self, port: int) -> rpc_pb2.StatusResponse:
        return await self.insist(paths.STATUS, rpc_pb2.StatusRequest(), port)

    async def put_mark(self, number: int) -> None:
        """The comparison keeps a repeated attempt from causing a second event."""
        value = mark_value(number)
        is_new = rpc_pb2.Compare(result=rpc_pb2.Compare.LESS, target=rpc_pb2.Compare.VALUE, key=MARK_KEY, value=value)
        put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=MARK_KEY, value=value))
        await self._write(paths.TXN, rpc_pb2.TxnRequest(compare=[is_new], success=[put]))

    async def keep_writing(self) -> None:
        while True:
            await asyncio.sleep(WRITE_INTERVAL_S)
            await self._write(paths.PUT, rpc_pb2.PutRequest(key=b"bystander"))

    async def _write(self, path: str, request: Message) -> None:
        began = time.monotonic()
        await self.insist(path, request)
        self.longest_write_s = max(self.longest_write_s, time.monotonic() - began)
