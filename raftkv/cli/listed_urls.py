"""Chooses the URLs of the member list that a command may call. While a cluster turns TLS on, it lists both kinds."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from raftkv.cli.clients import addresses_of
from raftkv.cli.options import Settings
from raftkv.net.endpoints import PLAIN, SECURE

ONLY_PLAIN: Final = "it lists only http:// URLs, which get no login beside https:// endpoints"


def safe_urls(settings: Settings, urls: Iterable[str]) -> list[str]:
    """Return `urls`, without those that would get credentials unencrypted although the endpoints use TLS."""
    has_login = bool(settings.user or settings.auth_jwt_token or settings.login or settings.has_secret)
    needs_tls = has_login and any(address.startswith(SECURE) for address in addresses_of(settings))
    return [url for url in urls if not (needs_tls and url.startswith(PLAIN))]
