"""Leases as JSON, compared with etcd.

`both` sends a request to raftkv and to etcd.
"""

from __future__ import annotations

from tests.server.gateway.http import HttpNodeAndEtcd, b64


def test_json_lease_requests_get_etcds_answers(both: HttpNodeAndEtcd) -> None:
    both.post("/v3/lease/grant", {"TTL": "60", "ID": "4242"})
    both.post("/v3/lease/grant", {"TTL": "60", "ID": "4242"})
    both.post("/v3/lease/grant", {"TTL": "9000000001"})
    both.post("/v3/kv/put", {"key": b64(b"leased"), "value": "YQ==", "lease": "4242"})
    for path in ("/v3/lease/timetolive", "/v3/kv/lease/timetolive", "/v3beta/lease/timetolive"):
        ours, theirs = (http.post(path, {"ID": "4242", "keys": True}).json for http in (both.ours, both.theirs))
        assert {**ours, "TTL": 0, "header": 0} == {**theirs, "TTL": 0, "header": 0}
        assert ours["grantedTTL"] == "60"
        both.post(path, {"ID": "1"})
    for path in ("/v3/lease/leases", "/v3/kv/lease/leases"):
        for http in (both.ours, both.theirs):  # Other tests may have left leases on one of them.
            assert {"ID": "4242"} in http.post(path, {}).json["leases"]
    assert both.lines("/v3/lease/keepalive", '{"ID":"4242"}{"ID":"7"}', 2)[0]["result"]["TTL"] == "60"
    assert both.ours.post("/v3/lease/keepalive", "") == both.theirs.post("/v3/lease/keepalive", "")
    both.post("/v3/lease/revoke", {"ID": "4242"})
    assert both.post("/v3/lease/revoke", {"ID": "4242"}).status == 404
    both.post("/v3/kv/lease/revoke", {"ID": "4242"})
    both.post("/v3/kv/range", {"key": b64(b"leased")})
