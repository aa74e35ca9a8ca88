"""The manual has all methods and errors of the client, and only metrics that exist."""

from __future__ import annotations

import re
from importlib import import_module

import pytest

import raftkv.aio
import raftkv.testing
from raftkv.errors import RaftkvError
from raftkv.raft import Raft
from raftkv.server.metrics.names import HELP, OUR_HELP
from tests.docs.page import ROOT, pages

PYTHON_CLIENT = "".join((ROOT / "docs" / name).read_text() for name in ("python-client.md", "python-connections.md"))
SIGNATURES = ROOT / "docs/reference/python.md"
STANDARD_MODULES = ("builtins", "collections.abc", "contextlib", "os", "pathlib", "types", "typing", "zoneinfo")
METRIC = re.compile(r"^(?:etcd|grpc_server|raftkv(?!_(?:client|async_client|cluster|namespace|node)$))_\w+$")
"""The exceptions are fixtures of pytest."""
FOR_OURSELVES = {"inner"}


@pytest.mark.long
@pytest.mark.parametrize("name", ["Client", "Lease", "Lock", "Election", "Watch", "KeyValue"])
def test_the_client_page_lists_every_method(name: str) -> None:
    told = set(re.findall(r"\w+", PYTHON_CLIENT))

    public = {method for method in dir(getattr(raftkv, name)) if not method.startswith("_")}

    assert not public - told - FOR_OURSELVES


def test_the_client_page_lists_every_error() -> None:
    told = set(re.findall(r"\w+", PYTHON_CLIENT))
    exported = {name: getattr(raftkv, name) for name in raftkv.__all__}

    errors = {name for name, one in exported.items() if isinstance(one, type) and issubclass(one, RaftkvError)}

    assert not errors - told


def test_the_api_page_lists_exactly_the_public_names():
    listed = set(re.findall(r"`(\w+)`", (ROOT / "docs/api.md").read_text()))

    assert listed - {"raftkv"} == {*raftkv.__all__, *raftkv.aio.__all__, *raftkv.testing.__all__} - {"aio", "errors"}


def signatures():
    return dict(part.split("\n", 1) for part in SIGNATURES.read_text().split("\n### ")[1:])


@pytest.mark.parametrize("module", [raftkv, raftkv.aio, raftkv.testing], ids=lambda module: module.__name__)
def test_the_page_of_signatures_has_every_public_name(module):
    shown = {title.rpartition(".")[2] for title in signatures()}
    aliases = set(re.findall(r"(?m)^(\w+) = ", SIGNATURES.read_text()))

    assert not set(module.__all__) - shown - aliases - {"aio", "errors"}


def types_without_an_import(page: str) -> set[str]:
    """Return the types in the stubs of a page that neither raftkv nor the standard library exports."""
    stubs = "".join(re.findall(r"(?s)```python3\n(.*?)```", page))
    code = re.sub(r"""#.*|'[^'\n]*'|"[^"\n]*\"""", "", stubs)
    named = set(re.findall(r"\b[A-Z][a-z]\w*", code))  # Type variables and members of enums have no lower case there.
    ours = {*raftkv.__all__, *raftkv.aio.__all__, *raftkv.testing.__all__, *dir(raftkv.errors)}
    standard = {name for module in STANDARD_MODULES for name in dir(import_module(module))}
    return named - ours - standard - {"Channel", "MeterProvider", "TracerProvider"}  # Of grpcio and OpenTelemetry.


def test_every_type_in_the_signatures_of_the_client_has_a_public_import():
    of_the_client, heading, _ = SIGNATURES.read_text().partition("\n## Raft core\n")

    assert heading
    assert types_without_an_import(of_the_client) == set()


def test_a_type_without_a_public_import_is_found():
    page = "```python3\ndef put(key: Key = 'Some', to: Callable[[Sender], T]) -> Batch | None\n    # Store it.\n```"

    assert types_without_an_import(page) == {"Batch", "Sender"}


def test_only_the_listed_members_of_the_low_level_classes_are_public(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "docs/site")
    monkeypatch.setattr(Raft, "tock", Raft.tick, raising=False)

    stub = import_module("signatures").class_stub(Raft)

    assert "def tick(" in stub
    assert "tock" not in stub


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
