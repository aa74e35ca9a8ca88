"""Closing a connection with TLS."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftkv.net.listeners.closing import POLL_INTERVAL_S, close


class Gone(asyncio.Transport):
    """A TLS connection that ends while it is being closed, and so has no socket any more."""

    close_count = 0

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return object() if name == "ssl_object" else None

    def close(self) -> None:
        self.close_count += 1

    def is_closing(self) -> bool:
        return self.close_count > 0


async def test_a_transport_is_closed_only_once() -> None:
    transport = Gone()

    close(transport)
    close(transport)

    assert transport.close_count == 1


@pytest.mark.long
async def test_closing_a_lost_connection_logs_no_error() -> None:
    troubles: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _loop, trouble: troubles.append(trouble))

    close(Gone())
    await asyncio.sleep(2 * POLL_INTERVAL_S)

    assert troubles == []
