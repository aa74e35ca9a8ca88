"""Decides when to replace an embedded member whose secret is one step of a rotation behind that of a worker.

    one line ──`secret add`──► the new and the old line ──`secret retire`──► the new line

Two members accept each other if they share a line (`raftkv.net.secret`). A *worker* is a process of the application.
The hosts take turns as in an upgrade (`upgrading.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.client.synchronous import Client
from raftkv.errors import RequestError
from raftkv.net.addresses import with_tls
from raftkv.net.secret import Secret

CONNECT_S: Final = 2.0
"""Timeout for connecting to the peers. Meanwhile, this process cannot fork."""


def is_next_step(own: Sequence[str], running: Sequence[str]) -> bool:
    """Return whether `secret add` or `secret retire` has made `own` of `running`. Both are `Secret.fingerprints`."""
    own, running = tuple(own), tuple(running)
    return bool(running) and own != running and (own[1:] == running or own == running[:1])


def peers_without(secret: Secret, kv: Client, member: str) -> list[str]:
    """Return the other members that are down, or would refuse a member with this secret.

    Args:
        secret: the worker's secret.
        kv: a client that is connected to the member.
        member: name of the member.

    Raises:
        RequestError: the store does not answer.
    """
    from raftkv.net.caller import Caller, Timeouts, ask_all
    from raftkv.net.secret_certificates import root_tls  # `cryptography` is slow to import.

    peers = {with_tls(one.peer_urls[0]): one.name or one.peer_urls[0] for one in kv.members() if one.name != member}
    if not peers:
        return []
    with Caller(list(peers), Timeouts(call_s=CONNECT_S, dial_s=CONNECT_S), tls=root_tls(secret)) as caller:
        found = ask_all(caller.endpoints, lambda endpoint: caller.connect(endpoint, CONNECT_S))
    return [name for name, one in zip(peers.values(), found, strict=True) if isinstance(one, RequestError)]
