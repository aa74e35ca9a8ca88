"""Tokens are part of the replicated state, so no failover logs a user out.

A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.server.grpc_api import Failed
from tests.state.auth.signing_in import ServerWithUsers
from tests.support import wait_for

pytestmark = pytest.mark.long

TTL_S = 5
"""Longer than the cluster can be without a leader."""


def test_a_token_in_use_survives_failovers_restarts_and_its_ttl() -> None:
    with LocalCluster.temporary(nodes=3, proxy=False, flags=["--auth-token-ttl", str(TTL_S)]) as cluster:
        cluster.up()
        sides = {name: ServerWithUsers(endpoint) for name, endpoint in cluster.endpoints.items()}
        leader = cluster.wait_for_leader()
        sides[leader].enable_auth()
        token = sides[leader].tokens["root"]
        for side in sides.values():
            side.tokens["root"] = token
        others = [name for name in sides if name != leader]
        begun = time.monotonic()
        while time.monotonic() - begun < 1.3 * TTL_S:  # Used on one node only.
            assert not isinstance(sides[leader].api.put(b"k", b"v", metadata=sides[leader].shown("root")), Failed)

        cluster.kill(leader)

        for name in others:
            # Before the next leader is elected, a node may refuse requests.
            wait_for(lambda side=sides[name]: not isinstance(side.api.get(b"k", metadata=side.shown("root")), Failed))
        with ThreadPoolExecutor(1) as threads:
            starting = threads.submit(cluster.start, [leader])
            while not starting.done():  # On a busy host, a start takes longer than the TTL.
                sides[others[0]].api.put(b"k", b"v", metadata=sides[leader].shown("root"))
            starting.result()
        wait_for(lambda: not isinstance(sides[leader].auth("UserList", "root"), Failed))
        for side in sides.values():
            side.close()
