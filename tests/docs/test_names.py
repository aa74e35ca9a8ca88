"""The manual has all methods and errors of the client, and only metrics that exist."""

from __future__ import annotations

import re

import pytest

import raftkv
from raftkv.errors import RaftkvError
from raftkv.server.metrics.names import HELP, OUR_HELP
from tests.docs.page import ROOT, pages

PYTHON_CLIENT = ROOT / "docs/python-client.md"
METRIC = re.compile(r"^(?:etcd|grpc_server|raftkv(?!_(?:client|async_client|cluster|namespace|node)$))_\w+$")
"""The exceptions are fixtures of pytest."""
FOR_OURSELVES = {"inner"}


@pytest.mark.long
@pytest.mark.parametrize("name", ["Client", "Lease", "Lock", "Election", "Watch", "KeyValue"])
def test_the_client_page_lists_every_method(name: str) -> None:
    told = set(re.findall(r"\w+", PYTHON_CLIENT.read_text()))

    public = {method for method in dir(getattr(raftkv, name)) if not method.startswith("_")}

    assert not public - told - FOR_OURSELVES


def test_the_client_page_lists_every_error() -> None:
    told = set(re.findall(r"\w+", PYTHON_CLIENT.read_text()))
    exported = {name: getattr(raftkv, name) for name in raftkv.__all__}

    errors = {name for name, one in exported.items() if isinstance(one, type) and issubclass(one, RaftkvError)}

    assert not errors - told


def test_the_api_page_lists_exactly_the_public_names():
    listed = set(re.findall(r"`(\w+)`", (ROOT / "docs/api.md").read_text()))

    assert listed - {"raftkv"} == {*raftkv.__all__, *raftkv.aio.__all__, *raftkv.testing.__all__} - {"aio", "errors"}


@pytest.mark.long
def test_documented_metrics_are_served() -> None:
    named = {code for page in pages() for _, code in page.code_spans if METRIC.match(code)}

    assert named
    assert not named - HELP.keys() - OUR_HELP.keys()
