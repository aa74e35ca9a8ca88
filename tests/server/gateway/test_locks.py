"""Locks and elections as JSON, compared with etcd.

`both` sends a request to raftkv and to etcd.
"""

from __future__ import annotations

import json

from tests.server.gateway.http import HttpNodeAndEtcd, b64


def test_json_lock_requests_get_etcds_answers(both: HttpNodeAndEtcd) -> None:
    both.post("/v3/lease/grant", {"TTL": "60", "ID": "43"})
    key = both.post("/v3/lock/lock", {"name": b64(b"door"), "lease": "43"}).json["key"]
    both.post("/v3/lock/lock", {"name": b64(b"door"), "lease": "99"})
    both.post("/v3/lock/unlock", {"key": key})
    both.post("/v3/lock/unlock", {})
    both.post("/v3/lock/unlock", {"key": key})


def test_json_election_requests_get_etcds_answers(both: HttpNodeAndEtcd) -> None:
    name = b64(b"office")
    both.post("/v3/election/leader", {"name": name})
    both.post("/v3/election/campaign", {"name": name, "lease": "99"})
    both.post("/v3/lease/grant", {"TTL": "60", "ID": "44"})
    leader = both.post("/v3/election/campaign", {"name": name, "lease": "44", "value": b64(b"me")}).json["leader"]
    both.post("/v3/election/leader", {"name": name})
    assert both.lines("/v3/election/observe", json.dumps({"name": name}), 1)[0]["result"]["kv"]["value"] == b64(b"me")
    both.post("/v3/election/observe", "zz")
    both.post("/v3/election/proclaim", {"leader": leader, "value": b64(b"still me")})
    both.post("/v3/election/proclaim", {"value": b64(b"nobody")})
    both.post("/v3/election/resign", {"leader": leader})
    both.post("/v3/election/resign", {})
    both.post("/v3/election/leader", {"name": name})
