"""The Auth service as JSON without users, compared with etcd.

`both` sends a request to raftkv and to etcd.
"""

from __future__ import annotations

from tests.server.gateway.http import HttpNodeAndEtcd


def test_json_login_without_authentication_is_refused_as_by_etcd(both: HttpNodeAndEtcd) -> None:
    answer = both.post("/v3/auth/authenticate", {"name": "root", "password": "x"})

    assert (answer.status, answer.json["code"]) == (400, 9)
    assert answer.json["message"] == "etcdserver: authentication is not enabled"


def test_json_auth_requests_of_an_empty_store_get_etcds_answers(both: HttpNodeAndEtcd) -> None:
    for path in ("/v3/auth/user/list", "/v3/auth/role/list", "/v3/auth/disable", "/v3/auth/enable"):
        both.post(path, {})
