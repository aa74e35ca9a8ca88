"""Numbers of calls, from a node's metrics."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from tests.server.gateway.http import Http


def calls_begun(endpoint: str, method: str) -> int:
    """Calls since the node's start. A method is named without its service."""
    return _sum(endpoint, "grpc_server_started_total", method)


def calls_ended(endpoint: str, method: str) -> int:
    return _sum(endpoint, "grpc_server_handled_total", method)


def calls_in_flight(endpoint: str, method: str) -> int:
    return calls_begun(endpoint, method) - calls_ended(endpoint, method)


def _sum(endpoint: str, name: str, method: str) -> int:
    families = text_string_to_metric_families(Http(f"http://{endpoint}").get("/metrics").text)
    samples = (sample for family in families for sample in family.samples)
    return int(sum(one.value for one in samples if (one.name, one.labels.get("grpc_method")) == (name, method)))
