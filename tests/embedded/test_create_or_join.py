"""Checks of the address that a new embedded member (`raftkv.member`) gives to the other hosts."""

from __future__ import annotations

import pytest

from raftkv.embedded import create_or_join as founding
from raftkv.embedded.create_or_join import check_address, without_data
from raftkv.errors import ConfigError
from tests.support import free_port


@pytest.fixture(autouse=True)
def _without_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(founding, "ADDRESS_AGAIN_S", 0)


def url() -> str:
    return f"http://127.0.0.1:{free_port()}"


async def check(address: str, own: str, *, is_listed: bool = False) -> list[str]:
    """Check an address from a host that listens at `own`. Returns what the host has waited for."""
    waits: list[str] = []
    async with without_data([own], None) as calls:
        await check_address(address, calls, None, is_listed=is_listed, waits_for=waits.append)
    return waits


async def test_an_address_that_leads_to_this_host_is_accepted() -> None:
    own = url()

    await check(own, own)


async def test_the_address_of_another_member_is_refused() -> None:
    other = url()

    async with without_data([other], None):
        with pytest.raises(
            ConfigError, match=rf"address: {other} does not lead to this host \(another member responds\)"
        ):
            await check(other, url(), is_listed=True)


@pytest.mark.long
async def test_an_address_where_nothing_responds_must_be_in_the_list_of_hosts() -> None:
    """Behind address translation, the address may work for the other hosts alone."""
    closed = url()

    with pytest.raises(ConfigError, match=r"does not lead to this host \(.*\); allowed"):
        await check(closed, url())
    assert await check(closed, url(), is_listed=True)
