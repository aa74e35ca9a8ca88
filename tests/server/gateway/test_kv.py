"""Keys, members and the status as JSON, compared with etcd.

`both` sends a request to raftkv and to etcd.
"""

from __future__ import annotations

import json

from tests.server.gateway.http import HttpNodeAndEtcd, b64, shape


def test_kv_routes_get_etcds_answers_under_both_prefixes(both: HttpNodeAndEtcd) -> None:
    a, b = b64(b"kv/a"), b64(b"kv/b")
    end = b64(b"kv0")
    for prefix in ("/v3", "/v3beta"):
        both.post(f"{prefix}/kv/put", {"key": a, "value": b64(b"1")})
        both.post(f"{prefix}/kv/put", {"key": a, "value": b64(b"2"), "prev_kv": True})
        both.post(f"{prefix}/kv/put", {"key": b})
        both.post(f"{prefix}/kv/range", {"key": b64(b"kv/"), "range_end": end})
        both.post(f"{prefix}/kv/range", {"key": b64(b"kv/"), "range_end": end, "limit": "1", "sort_order": "DESCEND"})
        both.post(f"{prefix}/kv/range", {"key": b64(b"kv/"), "range_end": end, "count_only": True})
        both.post(f"{prefix}/kv/range", {"key": b64(b"missing")})
        answer = both.post(
            f"{prefix}/kv/txn",
            {
                "compare": [{"target": "VERSION", "key": b, "version": "0", "result": "GREATER"}],
                "success": [
                    {"request_put": {"key": b, "value": b64(b"\x00\xff")}},
                    {"requestRange": {"key": b}},
                    {"request_delete_range": {"key": a, "prev_kv": True}},
                    {"request_txn": {"success": [{"request_range": {"key": b}}]}},
                ],
            },
        )
        assert answer.json["succeeded"] is True
        both.post(f"{prefix}/kv/deleterange", {"key": b, "prev_kv": True})
        revision = both.post(f"{prefix}/kv/deleterange", {"key": b}).json["header"]["revision"]
        both.post(f"{prefix}/kv/compaction", {"revision": revision})
        both.post(f"{prefix}/kv/compaction", {"revision": revision})
        both.post(f"{prefix}/kv/range", {"key": a, "revision": "1"})
        both.post(f"{prefix}/kv/range", {"key": a, "revision": "1000000"})


def test_json_errors_have_etcds_codes_and_http_statuses(both: HttpNodeAndEtcd) -> None:
    statuses = [
        both.post("/v3/kv/put", {"key": ""}).status,
        both.post("/v3/kv/put", {"key": "YQ==", "lease": "7"}).status,
        both.post("/v3/kv/put", {"key": b64(b"none"), "ignore_value": True}).status,
        both.post("/v3/kv/txn", {"success": [{"request_put": {"key": "YQ=="}}] * 200}).status,
        both.post("/v3/cluster/member/remove", {"ID": "1"}).status,
        both.post("/v3/cluster/member/add", {"peerURLs": []}).status,
        both.post("/v3/cluster/member/promote", {"ID": "1"}).status,
    ]
    assert statuses == [400, 404, 400, 400, 404, 400, 404]


def test_json_members_and_status_have_etcds_fields(both: HttpNodeAndEtcd) -> None:
    for path in ("/v3/cluster/member/list", "/v3/maintenance/status"):
        ours, theirs = (http.post(path, {}) for http in (both.ours, both.theirs))
        assert ours.status == theirs.status == 200
        ours_shape, theirs_shape = shape(ours.json), shape(theirs.json)
        assert set(theirs_shape) <= set(ours_shape)
        assert {key: ours_shape[key] for key in theirs_shape} == theirs_shape, json.dumps(ours.json)


def test_forms_of_json_that_every_etcd_accepts_get_etcds_answers(both: HttpNodeAndEtcd) -> None:
    key = b64(b"json/key")
    both.post("/v3/kv/put", {"key": key, "value": b64(b"bar")})
    for text in (
        f'{{"key":"{key}","sortOrder":"DESCEND","keysOnly":true}}',
        f'{{"key":"{key}","nope":1,"never":{{"a":[]}}}}',
        f'{{"key":"{key}","limit":1,"revision":"0","sort_order":2,"sort_target":"MOD"}}',
        f'{{"key":"{key}","limit":null,"sort_order":null,"serializable":null}}',
        f' \n\t{{ "key" : "{key}" }} trailing',
    ):
        assert both.post("/v3/kv/range", text).json["count"] == "1"
