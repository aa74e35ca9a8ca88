"""The manual has all methods and errors of the client, and only metrics that exist."""

from __future__ import annotations

import re

import pytest

import raftkv.aio
import raftkv.testing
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


def signatures():
    return dict(part.split("\n", 1) for part in (ROOT / "docs/reference/python.md").read_text().split("\n### ")[1:])


@pytest.mark.parametrize("module", [raftkv, raftkv.aio, raftkv.testing], ids=lambda module: module.__name__)
def test_the_page_of_signatures_has_every_public_name(module):
    shown = {title.rpartition(".")[2] for title in signatures()}

    assert not set(module.__all__) - shown - {"aio", "errors"}


def test_the_signatures_of_the_blocking_client_are_complete_and_not_those_of_asyncio():
    blocking = signatures()["raftkv.Client"]
    public = {name for name in dir(raftkv.Client) if not name.startswith("_")}

    assert not public - set(re.findall(r"(?m)^(?:def )?(\w+)", blocking))
    assert not re.findall(r"async def|-> Async|-> object", blocking)
    assert "async def put(" in signatures()["raftkv.aio.AsyncClient"]


@pytest.mark.long
def test_documented_metrics_are_served() -> None:
    named = {code for page in pages() for _, code in page.code_spans if METRIC.match(code)}

    assert named
    assert not named - HELP.keys() - OUR_HELP.keys()
