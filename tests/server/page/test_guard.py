"""The page is served only under names of this node, and ignores requests of other sites.

A drill (`raftkv drill`) injects faults into a running cluster. The page is the web interface that every node serves at
`/`.
"""

from __future__ import annotations

import http.client
import json
import socket

import pytest

from raftkv.lab.cluster import LocalCluster


def ask(
    cluster: LocalCluster, method: str, path: str, body: str = "", **headers: str
) -> tuple[int, str, dict[str, str]]:
    connection = http.client.HTTPConnection(cluster.endpoint("n1"), timeout=20)
    connection.request(method, path, body or None, {name.replace("_", "-"): value for name, value in headers.items()})
    answer = connection.getresponse()
    found = answer.read().decode()
    connection.close()
    return answer.status, found, {name.lower(): value for name, value in answer.getheaders()}


@pytest.mark.long
def test_the_page_forbids_foreign_scripts(cluster: LocalCluster) -> None:
    status, text, headers = ask(cluster, "GET", "/")

    policy = headers["content-security-policy"]
    assert (status, headers["content-type"]) == (200, "text/html; charset=utf-8")
    assert text.startswith("<!doctype html>")
    assert "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self';" in policy
    assert all(endpoint in policy for endpoint in cluster.endpoints.values())
    assert "access-control-allow-origin" not in headers


@pytest.mark.long
def test_a_node_refuses_dns_rebinding_and_cross_site_requests(cluster: LocalCluster) -> None:
    drill = json.dumps({"member": "n1", "fault": "crash"})

    assert ask(cluster, "GET", "/", Host="evil.example")[0] == 403
    assert ask(cluster, "GET", "/page/live", Origin="http://evil.example")[0] == 403
    assert ask(cluster, "POST", "/page/drill", drill, Sec_Fetch_Site="cross-site")[0] == 403
    assert ask(cluster, "GET", "/page/nothing")[0] == 404


@pytest.mark.long
def test_the_host_of_an_absolute_request_url_is_checked(cluster: LocalCluster) -> None:
    """RFC 9112, section 3.2.2: it replaces the `Host` header."""
    assert ask(cluster, "GET", "http://kitchen.example/", Host="127.0.0.1")[0] == 403
    assert ask(cluster, "GET", "http://127.0.0.1/", Host="kitchen.example")[0] == 200


@pytest.mark.long
@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("", 'invalid request; expected: {"member": NAME, "fault": NAME}'),
        ("[]", 'invalid request; expected: {"member": NAME, "fault": NAME}'),
        ('{"member": "n9", "fault": "crash"}', "no member 'n9'; allowed: n1, n2, n3"),
        ('{"member": "n1", "fault": "fire"}', "no fault 'fire'; allowed: crash, hang, cut"),
        ("x" * 5000, "the request is larger than 4096 bytes"),
    ],
)
def test_an_invalid_drill_request_of_the_page_is_refused_with_the_reason(
    cluster: LocalCluster, body: str, message: str
) -> None:
    status, text, _ = ask(cluster, "POST", "/page/drill", body)

    assert (status, json.loads(text)["message"]) == (400, message)


@pytest.mark.long
def test_an_open_page_does_not_delay_the_stop_of_its_node(cluster: LocalCluster) -> None:
    host, _, port = cluster.endpoint("n3").rpartition(":")
    with socket.create_connection((host, int(port)), timeout=20) as watching:
        watching.sendall(b"GET /page/live HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        seen = b""
        while b"event: cluster" not in seen:
            seen += watching.recv(65536)
        cluster.stop("n3")  # Raises if the node had to be killed.
        while piece := watching.recv(65536):
            seen += piece
    cluster.start(["n3"])

    assert seen.endswith(b"0\r\n\r\n"), "cut off, and not ended"
