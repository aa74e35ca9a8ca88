"""Alarms and snapshots as JSON, and the effect of alarms on /health, compared with etcd.

`ours` is an HTTP client of raftkv; `both` sends a request to raftkv and to etcd.
"""

from __future__ import annotations

import base64
import hashlib
import json

import pytest

from tests.server.gateway.http import Http, HttpNodeAndEtcd


def test_json_alarm_requests_and_health_probes_get_etcds_answers(both: HttpNodeAndEtcd) -> None:
    alarm = {"alarm": "NOSPACE", "memberID": "77"}
    listing = {"action": "GET", "alarm": "NOSPACE"}
    try:
        for http in (both.ours, both.theirs):
            http.post("/v3/maintenance/alarm", {"action": "ACTIVATE", **alarm})
            assert http.post("/v3/maintenance/alarm", listing).json["alarms"] == [
                alarm
            ]  # raftkv's response has a header, as in etcd 3.5.
        assert both.ask("GET", "/health").status == 503
        assert both.ask("GET", "/health?exclude=NOSPACE").status == 200
        assert both.ours.get("/livez").status == both.ours.get("/readyz").status == 200
    finally:
        for http in (both.ours, both.theirs):
            http.post("/v3/maintenance/alarm", {"action": "DEACTIVATE", **alarm})
    assert both.ask("GET", "/health").status == 200


@pytest.mark.long
def test_a_snapshot_over_json_is_complete(ours: Http) -> None:
    """Its last 32 bytes are the digest of the rest, as etcdctl expects."""
    ours.put_key(b"snapshot", b"x" * 300_000)

    answer = ours.post("/v3/maintenance/snapshot", {})

    assert answer.status == 200
    blob = b"".join(base64.b64decode(json.loads(line)["result"].get("blob", "")) for line in answer.body.splitlines())
    assert hashlib.sha256(blob[:-32]).digest() == blob[-32:]
