"""Logins at a node that remembers passwords."""

from __future__ import annotations

import pytest

from raftkv.errors import AUTH_FAILED
from raftkv.pb import rpc_pb2
from raftkv.pb.services import methods
from raftkv.server.auth.password_work import WAITING_MAX
from tests.server.grpc_api import Api, Failed
from tests.server.http2_client import speaking_http2

AUTH = "etcdserverpb.Auth"
REFUSED = Failed("INVALID_ARGUMENT", AUTH_FAILED)


def call(api, method, token="", **fields):
    request = methods()[AUTH][method].request_type(**fields)
    return api.call(AUTH, method, request, metadata=(("token", token),) if token else ())


def start_with_users(servers, *flags):
    serving = servers.start(*flags).ready()
    api = Api(serving.endpoint)
    for name in ("root", "bob"):
        call(api, "UserAdd", name=name, password="pw")
    call(api, "UserGrantRole", user="root", role="root")
    assert not isinstance(call(api, "AuthEnable"), Failed)
    return serving, api


def test_a_changed_password_and_a_deleted_user_take_effect_at_once(servers):
    _, api = start_with_users(servers)

    def log_in(name, password):
        return call(api, "Authenticate", name=name, password=password)

    assert log_in("bob", "pw").token
    call(api, "UserChangePassword", log_in("root", "pw").token, name="bob", password="new")
    assert log_in("bob", "pw") == REFUSED
    assert log_in("bob", "new").token
    call(api, "UserDelete", log_in("root", "pw").token, name="bob")
    assert log_in("bob", "new") == REFUSED
    api.close()


@pytest.mark.parametrize("is_signed", [False, True])
def test_more_simultaneous_logins_than_the_queue_holds_all_succeed(servers, tmp_path, is_signed):
    (tmp_path / "secret").write_text("s" * 32)
    kind = f"jwt,sign-method=HS256,priv-key={tmp_path / 'secret'}" if is_signed else "simple"
    serving, api = start_with_users(servers, "--auth-token", kind)
    login, count = rpc_pb2.AuthenticateRequest(name="bob", password="pw").SerializeToString(), WAITING_MAX + 100

    with speaking_http2(serving.endpoint) as client:
        client.ask_often(f"/{AUTH}/Authenticate", login, count)
        client.read_until(lambda: len(client.statuses) == count)

    assert set(client.statuses.values()) == {"0"}
    api.close()
