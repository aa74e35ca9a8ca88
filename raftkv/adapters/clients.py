"""Turns the settings of an adapter into a client."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from pkgutil import resolve_name
from typing import Any, Final, TypeVar

from raftkv.client import Client, connect
from raftkv.client.threads.forwarding import finished
from raftkv.errors import ConfigError, NotFound

T = TypeVar("T")

CONNECT_OPTIONS: Final = (
    *("endpoints", "namespace", "timeout", "prefer_leader", "discover"),
    *("login", "ca_cert", "cert", "key", "user", "password"),
)

_clients: dict[str, Client] = {}
"""Clients by their arguments. Django creates a backend for each thread or request, and all of them share one client."""


class Store:
    """The client and the keys of an adapter.

    Attributes:
        prefix: the beginning of all keys of the adapter.
        evicts: the option `evict`: whether a full store may delete the keys early; None if it is not set.
    """

    def __init__(self, options: Mapping[str, Any], *, prefix: str, others: Sequence[str] = ()) -> None:
        """Check the options, without connecting.

        Args:
            options: `prefix`, and either `client` or arguments of `raftkv.connect`.
            prefix: the default prefix.
            others: names of further options, which the adapter reads itself.

        Raises:
            ConfigError: an option is unknown or invalid.
        """
        allowed = ("client", "prefix", *CONNECT_OPTIONS, *others)
        if unknown := [name for name in options if name not in allowed]:
            raise ConfigError(f"raftkv has no option {unknown[0]!r}; allowed: {', '.join(allowed)}")
        self.prefix: str = options.get("prefix", prefix)
        if not isinstance(self.prefix, str) or not self.prefix.endswith("/"):
            raise ConfigError(f"prefix is {self.prefix!r}; allowed: text that ends with '/', such as {prefix!r}")
        self.evicts: bool | None = options.get("evict")
        if not isinstance(self.evicts, bool | None):
            raise ConfigError(f"evict is {self.evicts!r}; allowed: True or False")
        self._client: object = options.get("client")
        self._arguments = {name: options[name] for name in CONNECT_OPTIONS if name in options}
        if self._client is not None and self._arguments:
            raise ConfigError(f"client cannot be combined with {', '.join(self._arguments)}, because it has its own")

    @property
    def kv(self) -> Client:
        """The client. If the option `client` is a dotted name, the first use imports its module.

        Raises:
            ConfigError: an argument of `raftkv.connect` is invalid, or the option `client` is not a blocking client.
        """
        if self._client is None:
            self._client = _shared_client(self._arguments)
        elif isinstance(self._client, str):
            self._client = _imported(self._client)
        if not isinstance(self._client, Client):
            raise ConfigError(
                f"client has the type {type(self._client).__name__}; allowed: a result of raftkv.connect or raftkv.member"
            )
        return self._client

    def with_lease(self, ttl: int, write: Callable[[int], T], *, is_evictable: bool, keys: int = 1) -> T:
        """Call `write` with a lease for this many keys, and again if that lease no longer exists.

        Keys with similar TTLs share a lease (`raftkv.client.ttl_leases`). If it `is_evictable`, a full store may delete
        its keys early.
        """
        sender = self.kv._sender
        leases, end = sender.evictable if is_evictable else sender.expiry, time.monotonic() + sender.timeout
        while True:
            # Use a cached lease, or block for a new one. The coroutines of a blocking client never suspend.
            lease = (leases.take_cached(ttl) if keys == 1 else 0) or finished(
                sender.run(lambda _: leases.take(ttl, keys=keys, timeout=sender.timeout))
            )
            try:
                return write(lease)
            except NotFound as error:
                if not leases.forget(error) or time.monotonic() >= end:
                    raise


def _shared_client(arguments: Mapping[str, Any]) -> Client:
    """Return this process's client with these arguments. There is no lock, because a fork could copy it while held."""
    name = repr(arguments)
    if name not in _clients:
        # If two threads get here, one of the clients is never used, and therefore never connects.
        new = connect(**arguments)
        if _clients.setdefault(name, new) is not new:
            new.close()
    return _clients[name]


def close_all() -> None:
    """Close the shared clients at the end of the program."""
    for client in list(_clients.values()):
        client.close()


def _imported(name: str) -> object:
    if "@" in name:  # It might be a URL with a password.
        raise ConfigError("client is not a dotted name; for an address, use the option endpoints")
    try:
        return resolve_name(name)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigError(f"client {name!r} cannot be imported: {error}") from error
