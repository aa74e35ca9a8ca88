"""A program that only renews a lease keeps its login, or learns that it has expired.

A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

import time
from contextlib import closing
from pathlib import Path

import pytest

import raftkv
from raftkv.errors import UNKNOWN_LOGIN
from tests.server.grpc_api import Failed
from tests.server.leasing import keeping_alive
from tests.server.process import Servers
from tests.state.auth.signing_in import PASSWORD, ServerWithUsers
from tests.support import WAIT_S

pytestmark = pytest.mark.long


def test_renewals_count_as_uses_of_a_simple_token(servers: Servers) -> None:
    with closing(ServerWithUsers(servers.start("--auth-token-ttl", "3").ready().endpoint)) as side:
        side.enable_auth()
        lease = side.call("etcdserverpb.Lease", "LeaseGrant", "root", TTL=600).ID

        with keeping_alive(side.api, side.shown("root")) as stream:
            for _ in range(30):
                stream.renew(lease)
                assert stream.next().TTL == 600
                time.sleep(0.2)

        assert not isinstance(side.api.put(b"k", b"v", metadata=side.shown("root")), Failed)


def with_signed_tokens(servers: Servers, directory: Path) -> ServerWithUsers:
    (secret := directory / "secret").write_bytes(b"s" * 32)
    side = ServerWithUsers(
        servers.start("--auth-token", f"jwt,sign-method=HS256,priv-key={secret},ttl=3s").ready().endpoint
    )
    side.enable_auth()
    return side


def test_an_expired_signed_token_ends_a_stream_of_renewals(servers: Servers, tmp_path: Path) -> None:
    deadline = time.monotonic() + WAIT_S
    with closing(with_signed_tokens(servers, tmp_path)) as side, keeping_alive(side.api, side.shown("root")) as stream:
        stream.renew(7)
        while not isinstance(answer := stream.next(), Failed) and time.monotonic() < deadline:
            time.sleep(0.2)
            stream.renew(7)

    assert answer == Failed("UNAUTHENTICATED", UNKNOWN_LOGIN)


def test_raftkvs_client_renews_after_its_signed_token_has_expired(servers: Servers, tmp_path: Path) -> None:
    login = {"user": "root", "password": PASSWORD.format(name="root")}
    with (
        closing(with_signed_tokens(servers, tmp_path)) as side,
        raftkv.connect(side.api.endpoint, timeout=WAIT_S, **login) as kv,
        kv.lease(6) as lease,
    ):
        assert not lease.lost.wait(9)  # Longer than the lives of the first token and of its last renewal.
